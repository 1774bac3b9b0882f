# The three sites of docs/operating/three-sites.md. Network 1 stands for the internet, and berlin is on it. paris is
# on network 2 and home on network 3, each behind a router that admits only replies.
{
  lib,
  keys,
  module,
  secret,
}:
let
  addressOf = machine: machine.networking.primaryIPAddress;

  mkSite =
    key:
    { nodes, ... }:
    {
      imports = [
        module
        secret
        ../examples/three-sites.nix
      ];
      environment.etc."aspen-key".text = keys.${key}.secret;
      services.aspen.peers = {
        berlin.publicKey = lib.mkForce keys.node1.public;
        paris.publicKey = lib.mkForce keys.node2.public;
        home.publicKey = lib.mkForce keys.node3.public;
      };
      networking.hosts = {
        ${addressOf nodes.berlin} = [ "berlin.example.com" ];
        ${addressOf nodes.router2} = [ "paris.example.com" ];
        ${addressOf nodes.router3} = [ "home.example.com" ];
      };
    };

  mkBehindRouter =
    key: vlan:
    { nodes, ... }:
    {
      imports = [ (mkSite key) ];
      virtualisation.vlans = [ vlan ];
      networking.interfaces.eth1.ipv4.routes = [
        {
          address = "192.168.1.0";
          prefixLength = 24;
          via = (lib.head nodes."router${toString vlan}".networking.interfaces.eth2.ipv4.addresses).address;
        }
      ];
    };

  mkRouter = vlan: {
    virtualisation.vlans = [
      1
      vlan
    ];
    networking.nat = {
      enable = true;
      externalInterface = "eth1";
      internalInterfaces = [ "eth2" ];
    };
  };
in
{
  berlin = mkSite "node1";
  paris = mkBehindRouter "node2" 2;
  home = mkBehindRouter "node3" 3;
  router2 = mkRouter 2;
  router3 = mkRouter 3;
}
