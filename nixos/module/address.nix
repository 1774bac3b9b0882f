# Addresses as the daemon writes them: 127.0.0.1:4600, [::1]:4600.
{ lib }:
let
  split = address: builtins.match "(.*):([0-9]+)" address;
  host = address: builtins.elemAt (split address) 0;
  port = address: lib.toIntBase10 (builtins.elemAt (split address) 1);
in
rec {
  inherit port;

  # What is no address is refused as such, and split needs no other case.
  type =
    lib.types.addCheck (lib.types.strMatching "([0-9.]+|\\[[0-9a-fA-F:.]+]):[1-9][0-9]{0,4}") (
      address: port address <= 65535
    )
    // {
      description = "IP address and port from 1 to 65535, such as 192.0.2.1:4601";
    };

  # The daemon checks a name more closely, when the configuration is built.
  peerType =
    lib.types.addCheck (lib.types.strMatching "([0-9a-zA-Z._-]+|\\[[0-9a-fA-F:.]+]):[1-9][0-9]{0,4}") (
      address: port address <= 65535
    )
    // {
      description = "IP address or host name, and port from 1 to 65535, such as 192.0.2.1:4601";
    };

  isLoopback =
    address:
    host address == "[::1]"
    || lib.hasPrefix "127." (host address)
    || lib.hasPrefix "[::ffff:127." (host address);

  # Where a client on the same machine finds who listens there.
  ownUrl =
    address:
    let
      reachable =
        {
          "0.0.0.0" = "127.0.0.1";
          # It serves IPv4 too, and ::1 is missing if IPv6 is turned off.
          "[::]" = "127.0.0.1";
        }
        .${host address} or (host address);
    in
    "http://${reachable}:${toString (port address)}";
}
