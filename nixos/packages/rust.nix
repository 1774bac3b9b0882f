# The toolchain: Rust's official binaries, of the release that the tests use. So the compiler does not change with nixpkgs.
{
  lib,
  stdenv,
  callPackage,
  makeRustPlatform,
  path,
  pkgsBuildBuild,
}:
let
  required = (lib.importTOML ../../Cargo.toml).workspace.package.rust-version;

  # Each sum is published at https://static.rust-lang.org/dist/rust-VERSION-PLATFORM.tar.gz.sha256.
  release = {
    version = "1.100.1";
    hashes = {
      aarch64-apple-darwin = "260b1c6e421cfb932227fad97cf3a0556c8ab85517aa1ac574e7489487c238f9";
      aarch64-unknown-linux-gnu = "f86f656ac30e656a306e3af48b8333fe9e9616454301714358c05a91dfd2754e";
      aarch64-unknown-linux-musl = "7eb70befcbc1d16043f2739980fd11e7f374283f3040e151bbfdb7d8e3ce1091";
      x86_64-unknown-linux-gnu = "0b9af2dbe8d25733adcaac2da452fbe3e43cf4300255102d20d4d1c2e386935d";
      x86_64-unknown-linux-musl = "6eaa7d05e600627ee1e8aadb219cd5ce05340a20ad2b94ebf0b2a8f6a92e6090";
    };
  };
  bootstrap = path + "/pkgs/development/compilers/rust/bootstrap.nix";
  forBuild = (pkgsBuildBuild.callPackage bootstrap release).rustc-unwrapped;
  forHost = (callPackage bootstrap release).rustc-unwrapped;
  host = stdenv.hostPlatform.rust.rustcTarget;

  # nixpkgs installs only rustc, cargo and the native standard library. Clippy and rustfmt link to rustc's libraries.
  unwrapped = forBuild.overrideAttrs (old: {
    installPhase =
      old.installPhase
      + ''
        ./install.sh --prefix=$out --components=clippy-preview,rustfmt-preview
      ''
      + lib.optionalString (host != stdenv.buildPlatform.rust.rustcTarget) ''
        tar --extract --file=${forHost.src} --directory=$out --strip-components=2 --exclude='*.so' \
          rust-${release.version}-${host}/rust-std-${host}/lib
      '';
  });

  # These binaries link with their own lld, which bypasses nixpkgs' linker wrapper, and so sets no RPATH. The first
  # variable also reaches clippy and rustdoc, and the second the build scripts of a cross build.
  usesBfd = stdenv.buildPlatform.linker == "bfd" && stdenv.hostPlatform.linker == "bfd";
  official = (pkgsBuildBuild.wrapRustc unwrapped).overrideAttrs (old: {
    buildCommand =
      old.buildCommand
      + lib.optionalString usesBfd ''
        mkdir $out/nix-support
        cat >$out/nix-support/setup-hook <<'END'
        export NIX_CFLAGS_LINK+=" -fuse-ld=bfd"
        export NIX_RUSTFLAGS+=" -Clink-arg=-fuse-ld=bfd"
        END
      '';
  });
in
assert lib.assertMsg (lib.versionAtLeast release.version required)
  "Aspen needs Rust ${required}. Raise the version and the hashes in nixos/packages/rust.nix.";
{
  # This rustc brings clippy and rustfmt along.
  rustPlatform = makeRustPlatform {
    rustc = official;
    cargo = official;
    inherit (pkgsBuildBuild) cargo-auditable;
  };
}
