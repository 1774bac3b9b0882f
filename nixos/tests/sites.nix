# The three sites of docs/operating/deploy.md. Network 1 stands for the internet, and berlin is on it. paris is on
# network 2 and home on network 3, each behind a router that admits only replies.
{
  lib,
  keys,
  mkKnown,
}:
let
  addressOf = machine: machine.networking.primaryIPAddress;

  mkSite =
    key:
    { nodes, ... }:
    {
      imports = [
        (mkKnown key { })
        ../examples/three-sites.nix
      ];
      services.aspen = {
        relay = lib.mkForce "http://${addressOf nodes.berlin}:4602";
        peers = {
          berlin = {
            nodeId = 1;
            publicKey = keys.node1.public;
            addresses = [ "${addressOf nodes.berlin}:4601" ];
          };
          paris = {
            nodeId = 2;
            publicKey = keys.node2.public;
          };
          home = {
            nodeId = 3;
            publicKey = keys.node3.public;
          };
        };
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
