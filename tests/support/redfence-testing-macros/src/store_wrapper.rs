//! Expands `#[store_wrapper]`.

use proc_macro2::TokenStream;
use quote::quote;
use syn::meta::ParseNestedMeta;
use syn::{Error, Expr, FnArg, ImplItem, ItemImpl, Signature, parse_quote};

#[derive(Default)]
pub(crate) struct Options {
    inner: Option<Expr>,
    hook: Option<Expr>,
}

impl Options {
    pub(crate) fn parse(&mut self, option: &ParseNestedMeta<'_>) -> syn::Result<()> {
        match option.path.require_ident()?.to_string().as_str() {
            "inner" => self.inner = Some(option.value()?.parse()?),
            "hook" => self.hook = Some(option.value()?.parse()?),
            _ => return Err(option.error("expected `inner` or `hook`")),
        }
        Ok(())
    }
}

pub(crate) fn complete(options: Options, mut block: ItemImpl) -> syn::Result<TokenStream> {
    let inner = options.inner.ok_or_else(|| Error::new_spanned(&block.self_ty, "`inner` is missing"))?;
    for signature in required_methods() {
        let name = &signature.ident;
        if block.items.iter().any(|item| matches!(item, ImplItem::Fn(own) if own.sig.ident == *name)) {
            continue;
        }
        let arguments = signature.inputs.iter().filter_map(|input| match input {
            FnArg::Typed(argument) => Some(&argument.pat),
            FnArg::Receiver(_) => None,
        });
        let mut call = quote!(#inner.#name(#(#arguments),*));
        if let Some(hook) = &options.hook {
            call = quote!(#hook(#call));
        }
        block.items.push(parse_quote!(#signature { #call.await }));
    }
    Ok(quote!(#block))
}

fn required_methods() -> [Signature; 6] {
    let in_library = std::env::var("CARGO_CRATE_NAME").is_ok_and(|name| name == "redfence");
    let library = if in_library { quote!(crate) } else { quote!(::redfence) };
    let memory = quote!(#library::memory);
    let methods = [
        (quote!(read(&self, key: &str, fence: Option<&#memory::Fence>)), quote!(#memory::Read<Vec<u8>>)),
        (quote!(write(&self, key: &str, change: #memory::Change<'_>)), quote!(#memory::Written<Vec<u8>>)),
        (quote!(keys(&self, prefix: &str, after: Option<&str>, limit: usize)), quote!(Vec<String>)),
        (quote!(forget(&self, key: &str)), quote!(())),
        (quote!(backend(&self)), quote!(Option<#memory::BackendId>)),
        (quote!(change_backend(&self, from: &#memory::BackendId, to: &#memory::BackendId)), quote!(())),
    ];
    methods.map(|(method, value)| parse_quote!(async fn #method -> Result<#value, #memory::StoreError>))
}
