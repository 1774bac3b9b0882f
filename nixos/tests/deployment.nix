# What the guide's configuration needs from outside Aspen: agenix, and the DNS record of the cluster.
#
# The flake has no input for agenix, so this module stands in for it. Like agenix, it writes each secret during the
# activation, where only root can read it, and links it to its `path`.
{
  config,
  lib,
  nodes,
  ...
}:
let
  secret =
    { name, ... }:
    {
      options.file = lib.mkOption { type = lib.types.path; };
      options.path = lib.mkOption {
        type = lib.types.str;
        default = "/run/agenix/${name}";
      };
    };
in
{
  options.age.secrets = lib.mkOption { type = lib.types.attrsOf (lib.types.submodule secret); };

  config = {
    system.activationScripts.agenix = lib.stringAfter [ "etc" ] (
      lib.concatMapAttrsStringSep "\n" (name: given: ''
        mkdir --parents /run/agenix.d ${dirOf given.path}
        (umask 277 && echo ${name}-for-tests-alone-as-everyone-can-read-it >/run/agenix.d/${name})
        ln --symbolic --force /run/agenix.d/${name} ${given.path}
      '') config.age.secrets
    );

    networking.extraHosts = lib.concatMapAttrsStringSep "\n" (
      _: node: "${node.networking.primaryIPAddress} aspen.example.com"
    ) nodes;
  };
}
