# Addresses as the daemon writes them: 127.0.0.1:4600, [::1]:4600.
{ lib }:
rec {
  # An entry of initial_cluster may lack the port, and an IPv6 address then needs no brackets.
  host =
    address:
    let
      parts = builtins.match "([^:]+|\\[.*])(:[0-9]+)?" address;
    in
    if parts == null then "[${address}]" else lib.head parts;
  port = address: lib.toIntBase10 (lib.last (lib.splitString ":" address));

  type =
    lib.types.addCheck (lib.types.strMatching "([0-9.]+|\\[[0-9a-fA-F:.]+]):[1-9][0-9]{0,4}") (
      address: port address <= 65535
    )
    // {
      description = "IP address and port from 1 to 65535, such as 192.0.2.1:4601";
    };

  # The daemon checks such an address more closely, when the configuration is built.
  hostAndPort = lib.types.strMatching ".+:[0-9]+" // {
    description = "host and port";
  };

  isLoopback =
    address: builtins.match "localhost|\\[::1]|(\\[::ffff:)?127\\.[0-9.]+]?" (host address) != null;

  # Where a client on the same machine finds who listens there. The wildcard of IPv6 serves IPv4 too, and ::1 is missing
  # if IPv6 is turned off.
  fromSameMachine =
    address:
    if host address == "0.0.0.0" || host address == "[::]" then
      "127.0.0.1:${toString (port address)}"
    else
      address;

  # The addresses of a node's client port that other machines can reach.
  publicClientAddresses =
    settings:
    lib.filter (address: !isLoopback address) (
      [ settings.http_addr ]
      ++ map (lib.removePrefix "http://") (lib.defaultTo [ ] settings.extra_http_addrs)
    );
}
