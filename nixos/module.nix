# The module's released path.
{
  imports = [ ./module ];
}
