{
  description = "Three machines that form an Aspen cluster";

  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.11";
  # Replace this with the location of Aspen's repository.
  inputs.aspen.url = "git+https://git.example.com/aspen";
  # Aspen is then built with the machines' own libraries, and gets their security updates.
  inputs.aspen.inputs.nixpkgs.follows = "nixpkgs";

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
