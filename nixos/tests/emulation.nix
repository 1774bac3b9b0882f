# Lets a test run without KVM. QEMU still uses KVM if it can, and otherwise emulates the CPU, which is many times slower.
{ lib, ... }:
let
  # The driver waits five minutes for a boot, and has no setting for that. Up to five guests boot at once.
  bootAttempts = 4;
  timeouts = {
    DefaultTimeoutStartSec = lib.mkForce 1200;
    DefaultDeviceTimeoutSec = lib.mkForce 1200;
  };
in
{
  requiredFeatures.kvm = false;
  globalTimeout = 3 * 60 * 60;

  defaults =
    { options, ... }:
    {
      systemd.settings.Manager = timeouts;
      boot.initrd.systemd.settings.Manager = timeouts;
      # An emulated guest with a third of a core takes seconds to answer a heartbeat. With the default timeouts, such guests
      # elect a leader but replace it again and again.
      services = lib.optionalAttrs (options.services ? aspen) {
        aspen.settings.network_profile = lib.mkDefault "wan";
      };
    };

  # This runs between common.py and the scenario.
  _module.args.prelude = ''
    PATIENCE = 600


    def allow_slow_boots(guest):
        connect = guest.connect

        def connect_with_retries():
            for _ in range(${toString (bootAttempts - 1)}):
                try:
                    return connect()
                except RuntimeError as error:
                    if "did not start in time" not in str(error):
                        raise
            return connect()

        setattr(guest, "connect", connect_with_retries)


    for guest in machines:
        allow_slow_boots(guest)
  '';
}
