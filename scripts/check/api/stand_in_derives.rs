//! Stands in for `derive_more` while rustdoc reads the crate `aspen`. A derive must have a crate of its own,
//! so this is not in `stand_ins.rs`.

extern crate proc_macro;

use proc_macro::TokenStream;

/// Implements `Debug` for a type without generic parameters.
#[proc_macro_derive(Debug, attributes(debug))]
pub fn debug(item: TokenStream) -> TokenStream {
    let tokens = item.into_iter().map(|token| token.to_string());
    let name =
        tokens.skip_while(|token| token != "struct" && token != "enum").nth(1).expect("a type has a name");
    let method = "fn fmt(&self, _: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result { Ok(()) }";
    format!("impl ::core::fmt::Debug for {name} {{ {method} }}").parse().expect("the code is valid")
}
