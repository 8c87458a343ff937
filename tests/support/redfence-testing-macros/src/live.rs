//! Expands `#[live]`.

use proc_macro2::TokenStream;
use quote::quote;
use syn::meta::ParseNestedMeta;
use syn::{Error, Expr, ItemFn, LitStr, parse_quote};

#[derive(Default)]
pub(crate) struct Options {
    table: bool,
    multi_thread: bool,
    name: Option<LitStr>,
    on: Option<Expr>,
    long_on: Option<Expr>,
    /// Method calls that apply to each `Live`.
    settings: TokenStream,
}

impl Options {
    pub(crate) fn parse(&mut self, option: &ParseNestedMeta<'_>) -> syn::Result<()> {
        let key = option.path.require_ident()?;
        match key.to_string().as_str() {
            "table" => self.table = true,
            "multi_thread" => self.multi_thread = true,
            "name" => self.name = Some(option.value()?.parse()?),
            "on" => self.on = Some(option.value()?.parse()?),
            "long_on" => self.long_on = Some(option.value()?.parse()?),
            "needs" | "where_possible" | "within" => {
                let value: Expr = option.value()?.parse()?;
                self.settings.extend(quote!(.#key(#value)));
            }
            _ => return Err(option.error("unknown option; see the documentation of `live`")),
        }
        Ok(())
    }
}

pub(crate) fn register(mut options: Options, mut function: ItemFn) -> syn::Result<TokenStream> {
    for mark in function.attrs.extract_if(.., |attribute| attribute.path().is_ident("ignore")) {
        let reason = &mark.meta.require_name_value()?.value;
        if !syn::parse2::<LitStr>(quote!(#reason))?.value().starts_with("long") {
            return Err(Error::new_spanned(reason, "the release tier runs ignored tests: write \"long\""));
        }
        options.settings.extend(quote!(.long()));
    }
    let tests = tests(options, &function)?;
    Ok(quote! {
        #function
        ::redfence_testing::registry::submit!(::redfence_testing::registry::Registration(|| #tests));
    })
}

/// An expression of the type `Vec<Live>`.
fn tests(options: Options, function: &ItemFn) -> syn::Result<TokenStream> {
    let Options { table, multi_thread, name, on, long_on, settings } = options;
    let body = &function.sig.ident;
    let constructor = match (function.sig.asyncness.is_some(), multi_thread) {
        (true, true) => quote!(::redfence_testing::Live::multi_thread),
        (true, false) => quote!(::redfence_testing::Live::current_thread),
        (false, false) => quote!(::redfence_testing::Live::sync),
        (false, true) => return Err(Error::new_spanned(body, "`multi_thread` needs an async function")),
    };
    let has_variants = on.is_some() || long_on.is_some();
    if table {
        if has_variants || name.is_some() {
            return Err(Error::new_spanned(body, "a table takes no `name`, `on` or `long_on`"));
        }
        return Ok(quote!(#body().into_iter().map(|test| test #settings).collect()));
    }
    let name = match name {
        Some(name) => quote!(#name),
        None => quote! {
            ::redfence_testing::registry::without_crate(concat!(module_path!(), "::", stringify!(#body)))
        },
    };
    if !has_variants {
        return Ok(quote!(vec![#constructor(#name, #body) #settings]));
    }
    let on = on.unwrap_or_else(|| parse_quote!([]));
    let long_on = long_on.unwrap_or_else(|| parse_quote!([]));
    Ok(quote! {
        ::redfence_testing::registry::on_variants(#name, &#on, &#long_on, |name, variant| {
            #constructor(name, move || #body(variant))
                .needs(move || ::redfence_testing::Variant::require(variant))
                #settings
        })
    })
}
