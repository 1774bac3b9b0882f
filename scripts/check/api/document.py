"""Writes what compare.py reads of one version of Aspen. It edits SOURCE, which must be a copy.

    document.py SOURCE BUILD_DIRECTORY OUTPUT

OUTPUT/default/ gets rustdoc's JSON of each library, and OUTPUT/features/ that of those with features.
OUTPUT/packages.json gets the features of each package, and the version of each compiled dependency by its file.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

PACKAGES = {"aspen-client": "src/client", "aspen-model": "src/model"}
CARGO_FLAGS = ["--locked", "--quiet", "--lib"]
JSON_FLAGS = ["-Zunstable-options", "--output-format=json", "--cap-lints=allow"]

# It is only for tests of an upgrade, and adds a field to `Request`.
TEST_FEATURE = "next-version"
# It compiles a C library for minutes. So only rustdoc enables it, without the private module that uses that library.
SLOW_FEATURE, SLOW_MODULE = "aws-lc", Path("src/client/tls/aws_lc.rs")

# The root of the crate `aspen`, in releases before 0.1.8, in 0.1.8, and in later ones.
ROOTS = [Path("src/legacy/lib.rs"), Path("src/lib.rs"), Path("src/aspen/lib.rs")]
# The root of the crate `aspen-embedded`, which releases have from 0.1.9 on.
EMBEDDED = Path("src/embedded/lib.rs")
# The dependencies of those crates which are checked anyway, for PACKAGES. All others need a stand-in.
DEPENDENCIES = ["aspen_client", "aspen_model", "bytes", "serde", "serde_json", "thiserror", "tokio", "tracing", "uuid"]
STAND_INS = Path(__file__).resolve().with_name("stand_ins.rs")
STAND_IN_NAMES = [
    "aspen_access",
    "aspen_cli",
    "aspen_embedded",
    "aspen_node",
    "aspen_raft",
    "aspen_store",
    "aspen_transport",
    "futures",
    "iroh",
    "tempfile",
]
STAND_IN_DERIVES = STAND_INS.with_name("stand_in_derives.rs")


def run(command: list[str], **variables: str) -> str:
    done = subprocess.run(command, env=os.environ | variables, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"FAIL  {' '.join(command[:2])} failed, for a reason that is above")
    return done.stdout


def share_dependencies(build: Path) -> None:
    """Makes all versions compile their dependencies alike, whatever their profiles and the caller's variables say."""
    manifest = Path("Cargo.toml")
    manifest.write_text(re.sub(r"^\[profile\..*?(?=^\[|\Z)", "", manifest.read_text(), flags=re.MULTILINE | re.DOTALL))
    for name in ("RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS", "CARGO_ENCODED_RUSTDOCFLAGS", "RUSTC_WORKSPACE_WRAPPER"):
        os.environ.pop(name, None)
    os.environ.update(CARGO_TARGET_DIR=str(build), CARGO_INCREMENTAL="0", CARGO_PROFILE_DEV_DEBUG="false")
    # The JSON format is unstable.
    os.environ["RUSTC_BOOTSTRAP"] = "aspen,aspen_client,aspen_embedded,aspen_model"


def features_of(directory: str) -> dict[str, list[str]]:
    features: dict[str, list[str]] = tomllib.loads(Path(directory, "Cargo.toml").read_text()).get("features", {})
    return {name: enabled for name, enabled in features.items() if name != TEST_FEATURE}


def check(arguments: list[str]) -> dict[str, str]:
    """Checks the packages, and returns the version of each crate by the file of its metadata."""
    command = ["cargo", "check", *CARGO_FLAGS, *(f"--package={name}" for name in PACKAGES), *arguments]
    output = run([*command, "--message-format=json-render-diagnostics"])
    return {
        file: re.split("[#@]", message["package_id"])[-1]
        for message in map(json.loads, output.splitlines())
        if message["reason"] == "compiler-artifact"
        for file in message["filenames"]
        if file.endswith(".rmeta")
    }


def document_packages(build: Path, output: Path, packages: list[str], arguments: list[str], flags: list[str]) -> None:
    command = ["cargo", "doc", "--no-deps", *CARGO_FLAGS, *(f"--package={name}" for name in packages), *arguments]
    run(command, RUSTDOCFLAGS=" ".join(JSON_FLAGS + flags))
    output.mkdir(parents=True)
    for name in packages:
        shutil.move(build / "doc" / f"{name.replace('-', '_')}.json", output)


def document_root(name: str, root: Path, build: Path, output: Path, files: list[str], *features: str) -> None:
    """Calls rustdoc without cargo, which would first check the whole server."""
    stand_ins = build / "libstand_ins.rmeta"
    run(["rustc", str(STAND_INS), "--crate-type=lib", "--emit=metadata", "-o", str(stand_ins)])
    derives = build / "libstand_in_derives.so"
    run(["rustc", str(STAND_IN_DERIVES), "--crate-type=proc-macro", "-o", str(derives)])
    crates = {Path(file).name.removeprefix("lib").rpartition("-")[0]: file for file in files}
    externs = [f"--extern={other}={crates[other]}" for other in DEPENDENCIES if other in crates]
    externs += [f"--extern={other}={stand_ins}" for other in STAND_IN_NAMES]
    externs += [f"--extern=derive_more={derives}"]
    crate = [str(root), f"--crate-name={name}", "--crate-type=lib", "--edition=2024"]
    crate += [f'--cfg=feature="{feature}"' for feature in features]
    run(["rustdoc", *crate, *JSON_FLAGS, *externs, f"-Ldependency={build}/debug/deps", f"--out-dir={output}"])


def main() -> None:
    source, build, output = (Path(argument).resolve() for argument in sys.argv[1:])
    os.chdir(source)
    share_dependencies(build)
    features = {name: features_of(directory) for name, directory in PACKAGES.items()}

    versions = check([])
    plain_files = list(versions)
    document_packages(build, output / "default", list(PACKAGES), [], [])
    if root := next(filter(Path.exists, ROOTS), None):
        document_root("aspen", root, build, output / "default", plain_files)
        features["aspen"] = features_of(".")
    if EMBEDDED.exists():
        document_root("aspen_embedded", EMBEDDED, build, output / "default", plain_files)
        features["aspen-embedded"] = features_of(str(EMBEDDED.parent))

    if packages := [name for name in PACKAGES if features[name]]:
        arguments = [f"--features={it}/{name}" for it in packages for name in features[it] if name != SLOW_FEATURE]
        if arguments:
            versions |= check(arguments)
        if SLOW_MODULE.exists():
            SLOW_MODULE.write_text("")
        document_packages(build, output / "features", packages, arguments, [f'--cfg=feature="{SLOW_FEATURE}"'])
    if enabled := features.get("aspen-embedded"):
        document_root("aspen_embedded", EMBEDDED, build, output / "features", plain_files, *enabled)
    (output / "packages.json").write_text(json.dumps({"features": features, "versions": versions}))


if __name__ == "__main__":
    main()
