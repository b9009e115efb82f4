//! The pages of the fields of a service, and of the options of the built-in packages.

use proffer_packages::{OptionSpec, Package};
use serde_json::Value;

use super::{assert_is_current, header, read, repository, row};

const FIELDS_INTRODUCTION: &str = "# Fields of a service

This page lists every field of a service's file. A dot marks a nested field, and `[]` the items of a list.
So `ports[].name` and `update.min_ready_seconds` are written like this:

```yaml
id: web
command: exec python3 -m http.server $PORT_HTTP
ports: [{name: http}]
update: {min_ready_seconds: 5}
```

[Specification](specification.md) explains templates. `proffer service schema` prints the fields as a JSON schema, for editors.
";

const OPTIONS_INTRODUCTION: &str = "# Options and actions of the built-in packages

Options adapt a package when you install or upgrade it, and [actions](actions.md) are operations such as a backup.

```sh
proffer package show postgres    # prints the options and actions of one package
proffer package install postgres --set database=shop --set mem=2GiB
```
";

/// Follows a reference to a definition.
fn resolve<'a>(schema: &'a Value, field: &'a Value) -> &'a Value {
    let pointer = field["$ref"].as_str().and_then(|reference| reference.strip_prefix('#'));
    pointer.and_then(|pointer| schema.pointer(pointer)).unwrap_or(field)
}

fn accepted(schema: &Value, field: &Value) -> String {
    let field = resolve(schema, field);
    let list = |name: &str| field[name].as_array().into_iter().flatten();
    let constants = list("enum").chain(field.get("const"));
    let mut forms =
        Vec::from_iter(constants.map(|value| format!("`{}`", value.as_str().map_or(value.to_string(), str::to_owned))));
    if forms.is_empty() {
        let range = match (field.get("minimum"), field.get("maximum")) {
            (Some(least), Some(most)) => format!(", {least} to {most}"),
            _ => field
                .get("maxItems")
                .map(|most| format!(", up to {most}"))
                .unwrap_or_default(),
        };
        let kinds = field["type"]
            .as_str()
            .into_iter()
            .chain(list("type").filter_map(Value::as_str));
        forms.extend(kinds.map(|kind| kind.replace("object", "map").replace("array", "list") + &range));
    }
    if forms.is_empty() {
        forms.extend(list("oneOf").chain(list("anyOf")).map(|form| accepted(schema, form)));
    }
    forms.dedup();
    forms.join(" or ")
}

/// Adds a row for each field. The fields of a shared definition are listed only at its first use.
fn describe<'a>(
    schema: &'a Value,
    prefix: &str,
    parent: &'a Value,
    seen: &mut Vec<(&'a Value, String)>,
    page: &mut String,
) {
    for (name, reference) in parent["properties"].as_object().into_iter().flatten() {
        let (field, path) = (resolve(schema, reference), format!("{prefix}{name}"));
        let meaning = reference["description"].as_str().or(field["description"].as_str());
        let is_required = parent["required"]
            .as_array()
            .is_some_and(|names| names.iter().any(|other| other == name));
        let default = reference
            .get("default")
            .or(field.get("default"))
            .map(|value| format!("`{value}`"));
        let default = default.unwrap_or_else(|| if is_required { "required" } else { "" }.to_owned());
        let (inner, suffix) = field
            .get("items")
            .map_or((field, "."), |items| (resolve(schema, items), "[]."));
        let first = seen.iter().find(|(other, _)| std::ptr::eq(*other, inner));
        let same = first
            .map(|(_, first)| format!(" Its fields are those of `{first}`."))
            .unwrap_or_default();
        let meaning = format!("{}{same}", meaning.unwrap_or_default());
        *page += &row(&[&format!("`{path}`"), &accepted(schema, field), &default, &meaning]);
        if first.is_none() && inner.get("properties").is_some() {
            seen.push((inner, path.clone()));
            describe(schema, &format!("{path}{suffix}"), inner, seen, page);
        }
    }
}

#[test]
fn the_page_of_service_fields_is_current() {
    let schema = serde_json::from_str(&read(&repository().join("frameworks/services/service.schema.json"))).unwrap();
    let mut page = FIELDS_INTRODUCTION.to_owned();
    page += &header(&["field", "accepted", "default", "meaning"]);
    describe(&schema, "", &schema, &mut Vec::new(), &mut page);
    assert_is_current("reference/services/fields.md", &page);
}

fn options(title: &str, options: &[(String, OptionSpec)]) -> String {
    let describe = |(name, option): &(String, OptionSpec)| {
        let default = match option.default.as_ref().map(|value| option.display(value)) {
            Some(text) if text.is_empty() => text,
            Some(text) => format!("`{text}`"),
            None => "required".to_owned(),
        };
        let fixed = if option.fixed {
            "; fixed after the installation"
        } else {
            ""
        };
        row(&[
            &format!("`{name}`"),
            &option.accepted(),
            &default,
            &format!("{}{fixed}", option.description.trim()),
        ])
    };
    match options {
        [] => String::new(),
        _ => header(&[title, "accepted", "default", "meaning"]) + &String::from_iter(options.iter().map(describe)),
    }
}

#[test]
fn the_page_of_package_options_is_current() {
    let mut page = OPTIONS_INTRODUCTION.to_owned();
    for name in Package::built_in_names() {
        let package = Package::built_in(name).unwrap().unwrap();
        page += &format!(
            "\n## {name}\n{}.\n{}",
            package.description.trim(),
            options("option", &package.options)
        );
        for action in &package.actions {
            let parameters = options("parameter", &action.parameters);
            page += &format!(
                "\n**Action `{}`**: {}.\n{parameters}",
                action.name,
                action.description.trim()
            );
        }
    }
    assert_is_current("reference/packages/options.md", &page);
}
