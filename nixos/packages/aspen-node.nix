# Both programs, completions, man pages, the units on Linux, the dashboard and the alerts.
{
  lib,
  stdenv,
  bash,
  callPackage,
  installShellFiles,
  testers,
  util-linux,
  versionCheckHook,
  # Features of Cargo.toml beside the default ones. SQLite comes with its crate and takes a C compiler.
  features ? [ ],
}:
let
  inherit (callPackage ./rust.nix { }) rustPlatform;
  cargo = lib.importTOML ../../Cargo.toml;
  manifest = cargo.package // cargo.workspace.package;
  units = lib.fileset.toSource {
    root = ../units;
    fileset = lib.fileset.fileFilter (file: file.hasExt "service" || file.hasExt "timer") ../units;
  };
in
rustPlatform.buildRustPackage (finalAttrs: {
  pname = lib.concatStringsSep "-" ([ "aspen-node" ] ++ features);
  inherit (manifest) version;

  src = (import ./source.nix { inherit lib; }).programs;
  cargoLock.lockFile = ../../Cargo.lock;

  buildType = "packages";
  buildFeatures = features;
  cargoBuildFlags = [
    "--package=aspen"
    "--package=aspen-man-pages"
  ];

  nativeBuildInputs = [ installShellFiles ];
  # The scripts in libexec get their interpreter from here. NixOS has no /bin/bash.
  buildInputs = lib.optional stdenv.hostPlatform.isLinux bash;

  # The loader reads all relocations into the memory of each process. Unpacked, they take megabytes.
  env = lib.optionalAttrs stdenv.hostPlatform.isLinux { NIX_LDFLAGS = "-z pack-relative-relocs"; };
  # By default, nixpkgs keeps the symbols, which are nearly a third of the programs.
  stripAllList = [ "bin" ];

  # Many tests depend on timing, and would fail a user's build on a busy machine. The check `tests` runs them.
  doCheck = false;

  postInstall =
    lib.optionalString stdenv.hostPlatform.isLinux ''
      for unit in aspen{,-ready,-connect,-backup,-backup-follow}.service aspen-backup.timer; do
        install -D --mode=444 ${units}/$unit $out/lib/systemd/system/$unit
      done
      install -D --mode=555 ${../units/aspen-backup.sh} $out/libexec/aspen-backup
      install --mode=555 ${../units/aspen-check-credentials.sh} $out/libexec/aspen-check-credentials
      substituteInPlace $out/lib/systemd/system/aspen.service \
        --replace-fail /usr/bin/aspen-node $out/bin/aspen-node \
        --replace-fail /usr/libexec $out/libexec \
        --replace-fail /bin/kill ${lib.getExe' util-linux "kill"}
      substituteInPlace $out/lib/systemd/system/aspen-{ready,connect}.service \
        --replace-fail /usr/bin/aspen $out/bin/aspen
      substituteInPlace $out/lib/systemd/system/aspen-backup{,-follow}.service \
        --replace-fail /usr/libexec/aspen-backup $out/libexec/aspen-backup
    ''
    + ''
      install -D --mode=444 ${../../aspen.example.toml} $out/share/doc/aspen/aspen.example.toml
      install -D --mode=444 ${../monitoring/dashboard.json} $out/share/aspen/monitoring/dashboard.json
      install -D --mode=444 ${../monitoring/alerts.yml} $out/share/aspen/monitoring/alerts.yml
      mv $out/bin/man-pages .
    ''
    + lib.optionalString (stdenv.buildPlatform.canExecute stdenv.hostPlatform) ''
      ./man-pages manual
      installManPage manual/man/man1/*
      installShellCompletion --bash manual/bash-completion/completions/*
      installShellCompletion --zsh manual/zsh/site-functions/*
      installShellCompletion --fish manual/fish/vendor_completions.d/*
    '';

  nativeInstallCheckInputs = [ versionCheckHook ];
  doInstallCheck = true;

  passthru = {
    inherit features;
    # Clusters of virtual machines.
    tests = import ../tests {
      inherit lib testers;
      module = {
        imports = [ ../module ];
        services.aspen.package = lib.mkDefault finalAttrs.finalPackage;
      };
    };
  };

  meta = {
    inherit (manifest) description;
    license = with lib.licenses; [
      mit
      asl20
    ];
    mainProgram = "aspen-node";
    platforms = [
      "x86_64-linux"
      "aarch64-linux"
      "aarch64-darwin"
    ];
  }
  # As soon as Cargo.toml says where the repository is.
  // lib.optionalAttrs (manifest ? repository) {
    homepage = manifest.repository;
    changelog = "${manifest.repository}/blob/v${finalAttrs.version}/CHANGELOG.md";
  };
})
