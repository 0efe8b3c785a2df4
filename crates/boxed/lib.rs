//! An attribute that keeps the code of an `async fn` in its own package.
//!
//! The body of a plain `async fn`, with all that it awaits, is compiled again in each package that polls it. Behind a
//! boxed future it is compiled once. The crate `async-recursion` boxes futures too, but cannot take `self: &Arc<Self>`
//! or `Target<'_>`, and drops some arguments before the future runs.

use proc_macro::TokenStream;
use quote::quote;
use syn::visit_mut::{self, VisitMut};
use syn::{
    FnArg, ItemFn, Lifetime, Pat, Receiver, ReceiverKind, ReturnType, TypeReference, parse_macro_input, parse_quote,
};

/// Makes an `async fn` return a boxed future, which is `Send` unless the attribute is `#[boxed(?Send)]`. Put it on large
/// functions that other packages call.
#[proc_macro_attribute]
pub fn boxed(options: TokenStream, function: TokenStream) -> TokenStream {
    let ItemFn { attrs, vis, mut sig, block, .. } = parse_macro_input!(function);
    let send = options.is_empty().then(|| quote!(+ Send));
    let output = match &sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    sig.asyncness = None;
    sig.generics.params.insert(0, parse_quote!('boxed));
    sig.output = parse_quote!(-> ::std::pin::Pin<Box<dyn ::std::future::Future<Output = #output> #send + 'boxed>>);
    sig.inputs.iter_mut().for_each(|input| NameLifetimes.visit_fn_arg_mut(input));
    let arguments = sig.inputs.iter().map(|input| match input {
        FnArg::Receiver(receiver) => receiver.self_token.into(),
        FnArg::Typed(typed) => match &*typed.pat {
            Pat::Ident(name) => name.ident.clone(),
            _ => panic!("the arguments of a boxed function need names"),
        },
    });
    // Naming each argument moves all of it into the future, as in an `async fn`.
    let statements = &block.stmts;
    quote!(#(#attrs)* #vis #sig { Box::pin(async move { #(let _ = &#arguments;)* #(#statements)* }) }).into()
}

/// Replaces every elided lifetime with that of the future.
struct NameLifetimes;

impl VisitMut for NameLifetimes {
    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        if let ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert_with(|| parse_quote!('boxed));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(|| parse_quote!('boxed));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('boxed);
        }
    }
}
