{
  description = "Three machines that form an Aspen cluster";

  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.05";
  # Replace this with the location of Aspen's repository.
  inputs.aspen.url = "git+https://git.example.com/aspen";

  outputs =
    { nixpkgs, aspen, ... }:
    {
      nixosConfigurations = nixpkgs.lib.genAttrs [ "berlin" "paris" "rome" ] (
        name:
        nixpkgs.lib.nixosSystem {
          modules = [
            aspen.nixosModules.default
            ./aspen-fleet.nix
            ./machines/${name}.nix
            { networking.hostName = name; }
          ];
        }
      );
    };
}
