# The package's released path.
import ./packages/aspen-node.nix
