//! The only target of a package that exists for its dependencies. See `Cargo.toml`.

fn main() {}
