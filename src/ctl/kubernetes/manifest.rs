//! An object as the JSON that `kubectl apply` reads.
//!
//! That is the stored JSON, with two exceptions. An API server stores the definitions of custom resources and API
//! services as `v1beta1`, which it does not serve, so these are converted. And a Secret's data can be hidden.

use serde_json::{Map, Value, json};

use super::value::{KubernetesObject, ObjectJson};

/// It is no base64, so an API server rejects a Secret with this data.
pub(super) const HIDDEN: &str = "(hidden)";
/// Where a Secret has its data. `kubectl apply` and other tools keep copies in annotations.
pub(super) const SECRET_FIELDS: [&[&str]; 3] = [&["data"], &["stringData"], &["metadata", "annotations"]];

/// Whether the data of Secrets is printed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SecretData {
    Shown,
    Hidden,
}

/// Fails with words that can follow "it is".
pub fn manifest(object: &KubernetesObject, secrets: SecretData) -> Result<ObjectJson, &'static str> {
    let json = object.json()?;
    let rewrite: fn(&mut Value) -> Option<()> = match (&*object.api_version, &*object.kind) {
        ("apiextensions.k8s.io/v1beta1", "CustomResourceDefinition") => definition_to_v1,
        ("apiregistration.k8s.io/v1beta1", "APIService") => |it| set_version(it, "apiregistration.k8s.io/v1"),
        _ if object.is_secret() && secrets == SecretData::Hidden => hide,
        _ => return Ok(json),
    };
    let mut tree = serde_json::from_slice(&json.text).map_err(|_| "nested too deeply")?;
    rewrite(&mut tree).ok_or("not in the form of its kind")?;
    Ok(ObjectJson { text: tree.to_string().into(), ..json })
}

fn hide(secret: &mut Value) -> Option<()> {
    for path in SECRET_FIELDS {
        if let Some(map) = path.iter().try_fold(&mut *secret, |outer, name| outer.get_mut(name)) {
            map.as_object_mut()?.values_mut().for_each(|value| *value = json!(HIDDEN));
        }
    }
    // A field that the schema lacks may be data, too.
    let unknown = secret.as_object_mut()?.iter_mut().filter(|(name, _)| name.starts_with("unknownField"));
    unknown.for_each(|(_, value)| *value = json!(HIDDEN));
    Some(())
}

fn set_version(object: &mut Value, api_version: &str) -> Option<()> {
    *object.get_mut("apiVersion")? = json!(api_version);
    Some(())
}

/// `v1beta1` has what all versions share once, and `v1` has it in each of them.
fn definition_to_v1(definition: &mut Value) -> Option<()> {
    set_version(definition, "apiextensions.k8s.io/v1")?;
    let Some(spec) = definition.get_mut("spec").and_then(Value::as_object_mut) else { return Some(()) };
    let only_version = spec.shift_remove("version");
    if spec.get("preserveUnknownFields") == Some(&json!(false)) {
        spec.shift_remove("preserveUnknownFields");
    }
    let shared = ["validation", "subresources", "additionalPrinterColumns", "selectableFields"];
    let mut shared = Map::from_iter(shared.into_iter().filter_map(|name| spec.shift_remove_entry(name)));
    rename(&mut shared, "validation", "schema");
    let versions = spec.entry("versions").or_insert(json!([{ "name": only_version, "served": true, "storage": true }]));
    for version in versions.as_array_mut()? {
        version.as_object_mut()?.extend(shared.clone());
        for column in version.get_mut("additionalPrinterColumns").and_then(Value::as_array_mut).into_iter().flatten() {
            rename(column.as_object_mut()?, "JSONPath", "jsonPath");
        }
    }
    if let Some(conversion) = spec.get_mut("conversion").and_then(Value::as_object_mut) {
        let moved = ["webhookClientConfig", "conversionReviewVersions"];
        let mut webhook = Map::from_iter(moved.into_iter().filter_map(|name| conversion.shift_remove_entry(name)));
        rename(&mut webhook, "webhookClientConfig", "clientConfig");
        if !webhook.is_empty() {
            conversion.insert("webhook".to_owned(), webhook.into());
        }
    }
    Some(())
}

fn rename(members: &mut Map<String, Value>, old: &str, new: &str) {
    if let Some(value) = members.shift_remove(old) {
        members.insert(new.to_owned(), value);
    }
}
