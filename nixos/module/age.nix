# Public keys of age, which are written in Bech32 (BIP 173).
{ lib }:
let
  alphabet = lib.stringToCharacters "qpzry9x8gf2tvdw0s3jn54khce6mua7l";
  digits = lib.listToAttrs (lib.imap0 (value: name: { inherit name value; }) alphabet);

  # Each of the five bits that a step shifts out of the checksum selects one of these.
  generators = [
    {
      bit = 1;
      value = 996825010;
    }
    {
      bit = 2;
      value = 642813549;
    }
    {
      bit = 4;
      value = 513874426;
    }
    {
      bit = 8;
      value = 1027748829;
    }
    {
      bit = 16;
      value = 705979059;
    }
  ];
  twoToThe25 = 33554432;
  step =
    checksum: digit:
    let
      selected = lib.filter ({ bit, ... }: lib.bitAnd (checksum / twoToThe25) bit != 0) generators;
    in
    lib.foldl' lib.bitXor (lib.mod checksum twoToThe25 * 32 + digit) (lib.catAttrs "value" selected);

  expandPrefix =
    prefix:
    let
      codes = map lib.strings.charToInt (lib.stringToCharacters prefix);
    in
    map (code: code / 32) codes ++ [ 0 ] ++ map (code: lib.mod code 32) codes;
in
{
  # Whether it is an X25519 or a post-quantum key with a correct checksum.
  isRecipient =
    key:
    let
      parts = builtins.match "(age|age1pq)1([${lib.concatStrings alphabet}]+)" key;
      data = map (character: digits.${character}) (lib.stringToCharacters (lib.last parts));
    in
    parts != null && lib.foldl' step 1 (expandPrefix (lib.head parts) ++ data) == 1;
}
