//! An attribute for asynchronous tests that must not hang.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Like `#[tokio::test]`, with the same options. The body runs in `test_support::in_time`.
#[proc_macro_attribute]
pub fn test(options: TokenStream, function: TokenStream) -> TokenStream {
    let code = |text: &str| text.parse::<TokenStream>().unwrap_or_default();
    let mut signature: Vec<TokenTree> = function.into_iter().collect();
    let mut body = code("let test = async");
    body.extend(signature.pop());
    body.extend(code("; ::test_support::in_time(Box::pin(test)).await;"));
    let mut test = code(&format!("#[::tokio::test({options})]"));
    test.extend(signature);
    test.extend([TokenTree::from(Group::new(Delimiter::Brace, body))]);
    test
}
