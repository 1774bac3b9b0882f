"""One Debian host with its own kernel, under QEMU's emulation."""

import hashlib
import socket
import subprocess
from pathlib import Path

from driver import DEFAULT_TIMEOUT_S, ENVIRONMENT, SHELL, TIMED_OUT, CommandFailed, Driver, run
from guest_agent import GuestAgent

MEMORY_MIB = 1024
# The file is sparse.
DISK_SIZE = "4G"
KERNEL_ARGUMENTS = (
    # Debian's cloud kernel has NVMe and ext4 built in, so it needs no initrd.
    "root=/dev/nvme0n1 rootwait rw",
    "console=ttyS0 quiet panic=-1 net.ifnames=0",
    # On a busy machine, the kernel's check of its timer fails at random, and systemd's own units start slowly.
    "no_timer_check systemd.default_timeout_start_sec=600",
    # These save CPU time. With random addresses, QEMU translates the shared libraries again for each process.
    "norandmaps mitigations=off cryptomgr.notests",
)
# No scenario uses these, and each slows down a boot or may start at any time.
MASKED_UNITS = """
    getty.target serial-getty@ttyS0.service systemd-logind.service e2scrub_reap.service e2scrub_all.timer fstrim.timer
    apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer systemd-pstore.service ldconfig.service
    modprobe@.service dev-hugepages.mount sys-kernel-debug.mount sys-kernel-tracing.mount
    systemd-update-utmp.service systemd-update-utmp-runlevel.service
""".split()


class Guest(Driver):
    """A virtual machine. A crash kills QEMU, and only what the guest's kernel had sent to the disk survives."""

    BOOT_TIMEOUT_S = 600
    # Each poll starts processes, which takes CPU time from the nodes.
    POLL_S = 1
    FIRST_INTERFACE = 0

    def __init__(self, name: str, links: dict[str, str], network: str, layers: list[Path], state: Path):
        super().__init__(name, links, network, layers, state)
        self.disk = state / "disk"
        self.agent: GuestAgent | None = None
        self.booted = False
        for inside in links:
            self._in_network("ip", "tuntap", "add", self._outside(inside), "mode", "tap")
        self.write_file("/etc/hostname", f"{name}\n")
        self.write_file("/etc/resolv.conf", "")
        # The agent logs every request.
        self.write_file("/etc/systemd/system/qemu-guest-agent.service.d/quiet.conf", "[Service]\nLogLevelMax=notice\n")
        online = "systemd-networkd-wait-online.service"
        self.link_file(f"/etc/systemd/system/network-online.target.wants/{online}", f"/usr/lib/systemd/system/{online}")
        for unit in MASKED_UNITS:
            self.link_file(f"/etc/systemd/system/{unit}", "/dev/null")

    def power_on(self) -> None:
        if self.process is not None:
            return
        if not self.disk.exists():
            self._make_disk()
        self._plug_in()
        ours, theirs = socket.socketpair()
        self.agent = GuestAgent(ours)
        with theirs, self.console.open("ab") as console:
            self.process = subprocess.Popen(
                # QEMU dies with this process, however that ends.
                ["nsenter", f"--net=/run/netns/{self.network}", "setpriv", "--pdeathsig=KILL", *self._qemu(theirs)],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )

    def start(self) -> None:
        if self.booted:
            return
        self.power_on()
        assert self.agent is not None
        try:
            self.agent.await_start(self.BOOT_TIMEOUT_S)
        except OSError as error:
            raise CommandFailed(f"{self.name} did not boot: {error}\n{self._console_text()}") from error
        # Polling would slow down the boot.
        self.execute("systemctl is-system-running --wait", self.BOOT_TIMEOUT_S)
        self._await_boot()
        self.booted = True

    def _make_disk(self) -> None:
        self._mount_root()
        try:
            run("truncate", f"--size={DISK_SIZE}", self.disk)
            run("mkfs.ext4", "-q", "-d", self.root, self.disk)
        finally:
            run("umount", self.root)

    def _qemu(self, agent_port: socket.socket) -> list[str]:
        kernel = self.layers[-1] / "vmlinuz"
        words = ["qemu-system-x86_64", "-nodefaults", "-no-user-config", "-no-reboot", "-display", "none"]
        words += ["-accel", "tcg", "-cpu", "qemu64,+rdrand", "-m", str(MEMORY_MIB), "-serial", "stdio"]
        words += ["-kernel", str(kernel), "-append", " ".join(KERNEL_ARGUMENTS)]
        # This machine does not crash with the guest, so a flush need not reach its disk.
        disk = str(self.disk).replace(",", ",,")
        words += ["-drive", f"id=disk,if=none,format=raw,cache=unsafe,file={disk}"]
        words += ["-device", "nvme,drive=disk,serial=root"]
        words += ["-chardev", f"socket,id=agent,fd={agent_port.fileno()}", "-device", "virtio-serial"]
        words += ["-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"]
        for inside in self.links:
            tap = self._outside(inside)
            # QEMU's default address is the same in every guest.
            address = "02:" + hashlib.sha256(tap.encode()).digest()[:5].hex(":")
            words += ["-netdev", f"tap,id={inside},ifname={tap},script=no,downscript=no"]
            words += ["-device", f"virtio-net-pci,netdev={inside},mac={address},romfile="]
        return words

    def execute(self, command: str, timeout: float | None = DEFAULT_TIMEOUT_S) -> tuple[int, str]:
        assert self.agent is not None, f"{self.name} does not run"
        try:
            done = self.agent.execute([*SHELL, command], list(ENVIRONMENT), timeout)
        except OSError as error:
            # Not an exit code, which `fail` would accept.
            raise CommandFailed(f"{self.name}: `{command}` has no result: {error}") from error
        if done is None:
            return TIMED_OUT, ""
        status, output, self.errors = done
        return status, output

    def crash(self) -> None:
        if self.process is None or self.agent is None:
            return
        self.process.kill()
        self.process.wait()
        self.agent.close()
        self.process = self.agent = None
        self.booted = False

    def journal(self) -> str:
        if not self.booted:
            return self._console_text()
        try:
            return super().journal()
        except CommandFailed as failure:
            return f"{failure}\n{self._console_text()}"
