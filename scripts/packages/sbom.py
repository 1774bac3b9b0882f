"""Lists the code in the static programs: `sbom.py ARCH DIR` writes sbom.cdx.json (CycloneDX) and copyright to DIR.

The crates come from `cargo tree`, which resolves features as a build does. Cargo.lock and `cargo metadata` also list
crates of tests, build scripts, macros and unused features, none of which is linked.
"""

import json
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote

LICENCE_FILE = re.compile(r"(licen[sc]e|copying|copyright|notice|unlicense)(?!.*\.rs$)", re.IGNORECASE)
COMMON_LICENCES = Path("/usr/share/common-licenses")
INTRODUCTION = """\
Aspen is copyright (c) The Aspen authors, under the MIT or the Apache-2.0 licence.

The programs contain the GNU C Library, which is covered by the GNU Lesser General Public License, version 2.1 or later.
Its source is published with each release. You may modify the library and link Aspen against your version: install
it, and run scripts/release.sh in Aspen's source. The source of each crate is at https://crates.io/crates/NAME/VERSION.

The programs contain the following components. The licence texts follow the list.
"""


@dataclass
class Component:
    name: str
    version: str
    licence: str
    licence_files: list[Path]
    purl_type: str = "generic"
    authors: str = ""
    sha256: str | None = None
    depends_on: set[str] = field(default_factory=set)

    @property
    def purl(self) -> str:
        return f"pkg:{self.purl_type}/{self.name}@{quote(self.version)}"

    def cyclonedx(self) -> dict:
        entry = {"type": "library", "bom-ref": self.purl, "purl": self.purl, "name": self.name, "version": self.version}
        entry["licenses"] = [{"expression": self.licence}]
        if self.sha256:
            entry["hashes"] = [{"alg": "SHA-256", "content": self.sha256}]
        return entry


def output(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout.strip()


def crate(package: dict, sha256: str | None) -> Component:
    if not package["license"]:
        sys.exit(f"the crate {package['name']} declares no licence. Find out whether it may be distributed")
    files = Path(package["manifest_path"]).parent.rglob("*") if package["source"] else Path().iterdir()
    return Component(
        package["name"],
        package["version"],
        # Old crates write MIT/Apache-2.0.
        re.sub(r"\s*/\s*", " OR ", package["license"]),
        sorted(file for file in files if LICENCE_FILE.match(file.name) and file.is_file()),
        # pkg:cargo means crates.io, where `aspen` is another project.
        "cargo" if package["source"] else "generic",
        ", ".join(package["authors"]),
        sha256,
    )


def linked_crates(triple: str) -> list[Component]:
    """Returns the crate of the programs, followed by all crates that it links."""
    metadata = json.loads(output("cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", triple))
    packages = {(package["name"], package["version"]): package for package in metadata["packages"]}
    locked = tomllib.loads(Path("Cargo.lock").read_text())["package"]
    checksums = {(package["name"], package["version"]): package.get("checksum") for package in locked}
    tree = output(*"cargo tree --locked -p aspen --edges normal,no-proc-macro --prefix depth --target".split(), triple)
    crates: dict[tuple[str, str], Component] = {}
    parents: list[Component] = []
    for line in tree.splitlines():
        depth, name, version = re.match(r"(\d+)(\S+) v(\S+)", line).groups()
        key = name, version
        if key not in crates:
            crates[key] = crate(packages[key], checksums[key])
        del parents[int(depth) :]
        if parents:
            parents[-1].depends_on.add(crates[key].purl)
        parents.append(crates[key])
    return list(crates.values())


def system_library(arch: str, archive: str, licence: str, licence_text: str) -> Component:
    """Describes the Debian package from which the linker takes a static library."""
    path = Path(output(f"{arch}-linux-gnu-gcc", f"-print-file-name={archive}")).resolve()
    package = output("dpkg-query", "--search", str(path)).split(": ")[0]
    name, version = output("dpkg-query", "--show", "--showformat=${Package} ${Version}", package).split()
    distribution = re.search(r"^ID=(\w+)", Path("/etc/os-release").read_text(), re.MULTILINE)[1]
    files = [Path("/usr/share/doc", name, "copyright"), COMMON_LICENCES / licence_text]
    return Component(name, version, licence, files, f"deb/{distribution}")


def runtime_libraries(arch: str) -> list[Component]:
    rust = output("rustc", "--version").split()[1]
    return [
        Component("rust-std", rust, "MIT OR Apache-2.0", [], authors="The Rust Project Developers"),
        system_library(arch, "libc.a", "LGPL-2.1-or-later", "LGPL-2.1"),
        system_library(arch, "libgcc.a", "GPL-3.0-or-later WITH GCC-exception-3.1", "GPL-3"),
    ]


def bill(aspen: Component, libraries: list[Component]) -> dict:
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": aspen.cyclonedx() | {"type": "application"}},
        "components": [library.cyclonedx() for library in libraries],
        "dependencies": [{"ref": each.purl, "dependsOn": sorted(each.depends_on)} for each in [aspen, *libraries]],
    }


def notices(libraries: list[Component]) -> str:
    """Lists the libraries, and then each distinct licence text once."""
    lines = [INTRODUCTION]
    users = defaultdict(set)
    for library in libraries:
        authors = f"; by {library.authors}" if library.authors else ""
        lines.append(f"{library.name} {library.version}: {library.licence}{authors}")
        for file in library.licence_files:
            users[file.read_text(encoding="utf-8", errors="replace").strip()].add(library.name)
    for text, names in users.items():
        lines += ["", "=" * 80, ", ".join(sorted(names)), "=" * 80, text]
    return "\n".join(lines) + "\n"


def main(arch: str, directory: str) -> None:
    aspen, *crates = linked_crates(f"{arch}-unknown-linux-gnu")
    runtime = runtime_libraries(arch)
    aspen.depends_on.update(library.purl for library in runtime)
    libraries = sorted(crates + runtime, key=lambda library: (library.name, library.version))
    Path(directory, "sbom.cdx.json").write_text(json.dumps(bill(aspen, libraries), indent=1) + "\n")
    Path(directory, "copyright").write_text(notices(libraries), encoding="utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
