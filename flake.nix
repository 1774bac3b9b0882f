{
  description = "Aspen, a linearizable, replicated key-value store that ships as an appliance";

  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.11";

  outputs =
    { self, nixpkgs }:
    let
      inherit (nixpkgs) lib;
      linux = [
        "x86_64-linux"
        "aarch64-linux"
      ];
      each =
        systems: f:
        lib.genAttrs systems (system: f nixpkgs.legacyPackages.${system} self.packages.${system});
      eachLinux = each linux;
      eachSystem = each (linux ++ [ "aarch64-darwin" ]);
      allChecks = eachLinux (
        pkgs: own:
        import ./nixos/checks {
          inherit
            lib
            pkgs
            own
            self
            ;
        }
      );
    in
    {
      packages = eachSystem (
        pkgs: own:
        {
          default = own.aspen-node;
          aspen-node = pkgs.callPackage ./nixos/packages/aspen-node.nix { };
          aspen-node-hiqlite = own.aspen-node.override { features = [ "hiqlite" ]; };
          aspen-manual = pkgs.callPackage ./nixos/packages/manual.nix { };
          aspen-tools = pkgs.callPackage ./nixos/packages/tools.nix { };
        }
        # These come from the NixOS module.
        // lib.optionalAttrs pkgs.stdenv.hostPlatform.isLinux {
          aspen-documents = pkgs.callPackage ./nixos/packages/documents.nix { };
        }
      );

      overlays.default = final: _: {
        aspen-node = final.callPackage ./nixos/packages/aspen-node.nix { };
        aspen-node-hiqlite = final.aspen-node.override { features = [ "hiqlite" ]; };
        aspen-manual = final.callPackage ./nixos/packages/manual.nix { };
      };

      nixosModules = {
        default = self.nixosModules.aspen;
        aspen =
          { config, pkgs, ... }:
          let
            isHiqlite = config.services.aspen.settings.control_backend == "hiqlite";
            name = if isHiqlite then "aspen-node-hiqlite" else "aspen-node";
          in
          {
            # The module system takes modules with the same key once, however often they are imported.
            key = "${toString ./flake.nix}#nixosModules.aspen";
            _file = ./flake.nix;
            imports = [ ./nixos/module ];
            # The overlay's package is built with the machine's nixpkgs, which may cross-compile.
            services.aspen.package = lib.mkDefault (
              pkgs.${name} or self.packages.${pkgs.stdenv.hostPlatform.system}.${name}
            );
          };
      };

      templates.default = {
        path = ./nixos/template;
        description = "Three NixOS machines that form an Aspen cluster";
      };

      apps = eachSystem (pkgs: own: import ./nixos/packages/apps.nix { inherit lib pkgs own; });

      checks = lib.mapAttrs (_: checks: checks.ordered) allChecks;

      # `nix flake check` skips these. `nix build .#checks.SYSTEM.vm-NAME` looks here too, and so finds every scenario.
      legacyPackages = lib.mapAttrs (_: checks: {
        aspen-checks = checks.alone;
        checks = eachLinux (
          _: own: lib.mapAttrs' (name: lib.nameValuePair "vm-${name}") own.aspen-node.tests
        );
      }) allChecks;

      devShells = eachLinux (
        pkgs: own: {
          default = pkgs.mkShell {
            inputsFrom = [ own.aspen-node ];
            # Debug builds need this; see nixos/checks/default.nix.
            hardeningDisable = [ "fortify" ];
            packages = [
              own.aspen-tools
              pkgs.cargo-deny
              pkgs.cargo-nextest
              pkgs.just
              pkgs.mypy
              pkgs.protobuf
              pkgs.python3
              pkgs.ruff
              pkgs.rust-analyzer
              pkgs.shellcheck
            ];
          };
        }
      );

      formatter = eachLinux (pkgs: _: pkgs.nixfmt-tree);
    };
}
