//! `#[derive(Record)]`: converts a struct to the columns of Arrow batches and back.
//!
//! A struct's columns are those of its fields, in order. The generated code has one reader and one writer per field, in
//! nested pairs, so that structs of any length work and the compiler can drop the fields that a closure does not read.

#![warn(missing_docs)]

use proc_macro::TokenStream;
use proc_macro2::TokenStream as Tokens;
use quote::{ToTokens, format_ident, quote};
use syn::{Attribute, Data, DeriveInput, Error, Fields, GenericParam, LitStr, Path, Result, Type, parse_quote};

/// Makes a struct a record of a stream. Every field must be a record too: a number, a string, an `Option`, or another
/// derived struct.
///
/// - `#[record(event_time)]` on a `Timestamp` field marks the event time, which windows and watermarks use.
/// - `#[record(name = "...")]` on a field sets its column name.
/// - `#[record(crate = path)]` on the struct sets the path of the engine crate, for programs that import it under
///   another name.
#[proc_macro_derive(Record, attributes(record))]
pub fn derive_record(input: TokenStream) -> TokenStream {
    let input = syn::parse_macro_input!(input as DeriveInput);
    expand(input).unwrap_or_else(Error::into_compile_error).into()
}

struct Column {
    ident: syn::Ident,
    name: String,
    ty: Type,
    event_time: bool,
}

fn engine(attributes: &[Attribute]) -> Result<Path> {
    let mut engine = parse_quote!(::proffer_stream_engine);
    for attribute in attributes
        .iter()
        .filter(|attribute| attribute.path().is_ident("record"))
    {
        attribute.parse_nested_meta(|meta| {
            if meta.path.is_ident("crate") {
                engine = meta.value()?.parse()?;
                return Ok(());
            }
            Err(meta.error("expected `crate = path`; `event_time` and `name` are field attributes"))
        })?;
    }
    Ok(engine)
}

fn column(field: syn::Field) -> Result<Column> {
    let ident = field.ident.expect("the struct has named fields");
    let mut column = Column {
        name: ident.to_string().trim_start_matches("r#").to_owned(),
        ident,
        ty: field.ty,
        event_time: false,
    };
    let attributes = field.attrs.iter();
    for attribute in attributes.filter(|attribute| attribute.path().is_ident("record")) {
        attribute.parse_nested_meta(|meta| {
            if meta.path.is_ident("event_time") {
                column.event_time = true;
            } else if meta.path.is_ident("name") {
                column.name = meta.value()?.parse::<LitStr>()?.value();
            } else {
                return Err(meta.error("expected event_time or name = \"...\""));
            }
            Ok(())
        })?;
    }
    Ok(column)
}

fn columns(data: Data, name: &syn::Ident) -> Result<Vec<Column>> {
    let Data::Struct(data) = data else {
        return Err(Error::new_spanned(name, "`Record` can only be derived for structs"));
    };
    let Fields::Named(fields) = data.fields else {
        return Err(Error::new_spanned(
            name,
            "`Record` requires named fields, which become the column names",
        ));
    };
    let columns = fields.named.into_iter().map(column).collect::<Result<Vec<_>>>()?;
    let mut timed = columns.iter().filter(|column| column.event_time).skip(1);
    match timed.next() {
        Some(second) => Err(Error::new_spanned(
            &second.ident,
            "a record can have only one event time field",
        )),
        None => Ok(columns),
    }
}

/// Nests the items as pairs: `(first, (second, (third, ())))`.
fn pairs(items: impl DoubleEndedIterator<Item = Tokens>) -> Tokens {
    items.rfold(quote!(()), |rest, item| quote!((#item, #rest)))
}

fn expand(mut input: DeriveInput) -> Result<Tokens> {
    let engine = engine(&input.attrs)?;
    let record = quote!(#engine::typed::Record);
    let derived = quote!(#engine::typed::derived);
    let columns = columns(input.data, &input.ident)?;
    for parameter in &mut input.generics.params {
        if let GenericParam::Type(parameter) = parameter {
            parameter.bounds.push(parse_quote!(#record));
        }
    }
    let (generics, arguments, where_clause) = input.generics.split_for_impl();
    let type_name = &input.ident;
    let idents: Vec<_> = columns.iter().map(|column| &column.ident).collect();
    let names: Vec<_> = columns.iter().map(|column| &column.name).collect();
    let types: Vec<_> = columns.iter().map(|column| &column.ty).collect();
    let parts: Vec<_> = (0..columns.len()).map(|index| format_ident!("part_{index}")).collect();
    let bindings = pairs(parts.iter().map(ToTokens::to_token_stream));
    let readers = pairs(types.iter().map(|ty| quote!(<#ty as #record>::Reader<'columns>)));
    let writers = pairs(types.iter().map(|ty| quote!(<#ty as #record>::Writer)));
    let event_time = columns.iter().position(|column| column.event_time).map(|index| {
        let preceding = &types[..index];
        quote! {
            fn event_time() -> ::core::option::Option<usize> {
                ::core::option::Option::Some(0 #(+ <#preceding as #record>::WIDTH)*)
            }
        }
    });
    let timed = columns.iter().find(|column| column.event_time).map(|column| {
        let ident = &column.ident;
        quote! {
            #[automatically_derived]
            impl #generics #engine::typed::Timed for #type_name #arguments #where_clause {
                fn time(&self) -> #engine::typed::Timestamp {
                    self.#ident
                }
            }
        }
    });
    Ok(quote! {
        #[automatically_derived]
        #[allow(unused_variables, clippy::all)]
        impl #generics #record for #type_name #arguments #where_clause {
            type Reader<'columns> = #readers;
            type Writer = #writers;
            const WIDTH: usize = 0 #(+ <#types as #record>::WIDTH)*;

            fn fields(name: &str, nullable: bool, fields: &mut ::std::vec::Vec<#derived::Field>) {
                #(<#types as #record>::fields(&#derived::join(name, #names), nullable, fields);)*
            }

            fn reader(columns: &[#derived::ArrayRef]) -> Self::Reader<'_> {
                #(let (#parts, columns) = columns.split_at(<#types as #record>::WIDTH);
                let #parts = <#types as #record>::reader(#parts);)*
                #bindings
            }

            #[inline]
            fn read(reader: &Self::Reader<'_>, row: usize) -> Self {
                let #bindings = reader;
                Self { #(#idents: <#types as #record>::read(#parts, row),)* }
            }

            #[inline]
            fn read_into(&mut self, reader: &Self::Reader<'_>, row: usize) {
                let #bindings = reader;
                #(<#types as #record>::read_into(&mut self.#idents, #parts, row);)*
            }

            fn is_none(reader: &Self::Reader<'_>, row: usize) -> bool {
                let #bindings = reader;
                true #(&& <#types as #record>::is_none(#parts, row))*
            }

            #[inline]
            fn write(&self, writer: &mut Self::Writer) {
                let #bindings = writer;
                #(<#types as #record>::write(&self.#idents, #parts);)*
            }

            fn write_none(writer: &mut Self::Writer) {
                let #bindings = writer;
                #(<#types as #record>::write_none(#parts);)*
            }

            #[inline]
            fn text_bytes(writer: &Self::Writer) -> usize {
                let #bindings = writer;
                0 #(+ <#types as #record>::text_bytes(#parts))*
            }

            fn finish(writer: &mut Self::Writer, columns: &mut ::std::vec::Vec<#derived::ArrayRef>) {
                let #bindings = writer;
                #(<#types as #record>::finish(#parts, columns);)*
            }

            fn put(&self, bytes: &mut ::std::vec::Vec<u8>) {
                #(<#types as #record>::put(&self.#idents, bytes);)*
            }

            fn get(bytes: &mut #derived::Bytes<'_>) -> ::core::option::Option<Self> {
                ::core::option::Option::Some(Self { #(#idents: <#types as #record>::get(bytes)?,)* })
            }

            #event_time
        }

        #timed
    })
}
