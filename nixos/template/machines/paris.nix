# Replace this with the configuration of paris, including its hardware-configuration.nix.
{
  nixpkgs.hostPlatform = "x86_64-linux";
  boot.loader.systemd-boot.enable = true;
  fileSystems."/" = {
    label = "nixos";
    fsType = "ext4";
  };
  services.openssh.enable = true;
  system.stateVersion = "26.11";
}
