# The kinds of options that several files declare.
{ lib }:
let
  inherit (lib) mkOption types;
in
rec {
  optional =
    type: example: description:
    mkOption {
      type = types.nullOr type;
      default = null;
      inherit example description;
    };

  # A secret is never taken from the Nix store, which everyone can read.
  secretFile = optional types.externalPath;

  list =
    type: example: description:
    mkOption {
      type = types.listOf type;
      default = [ ];
      inherit example description;
    };

  # An option that is off by default.
  flag = description: lib.mkEnableOption "" // { inherit description; };

  publicKey =
    example: description:
    mkOption {
      type = types.strMatching "[0-9a-fA-F]{64}" // {
        description = "64 hexadecimal digits";
      };
      apply = lib.toLower;
      inherit example description;
    };
}
