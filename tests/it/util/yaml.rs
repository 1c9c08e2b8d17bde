//! Reads the YAML files of this repository.

use std::path::Path;

use lockstep_host::text::yaml::{self, Node};
use serde_json::{Map, Value};

/// Reads a file of this repository with one or more YAML documents. All scalars become strings.
pub fn read(path: &str) -> Vec<Value> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    let text = std::fs::read_to_string(&path).expect("the file");
    let parse = |text| yaml::parse(text).unwrap_or_else(|error| panic!("{}: {error:?}", path.display()));
    text.split("\n---\n").map(|text| json(&parse(text).root.expect("a document"))).collect()
}

fn json(node: &Node) -> Value {
    match &node.value {
        yaml::Value::Text { text, .. } => Value::from(&**text),
        yaml::Value::List(nodes) => nodes.iter().map(json).collect(),
        yaml::Value::Map(nodes) => {
            let mut map = Map::new();
            for pair in nodes.chunks(2) {
                match (json(&pair[0]), json(&pair[1])) {
                    // The keys of another map. They come first in our files, so that the map's own keys replace them.
                    (Value::String(key), Value::Object(others)) if key == "<<" => map.extend(others),
                    (Value::String(key), value) => drop(map.insert(key, value)),
                    (key, _) => panic!("the key {key} in line {}", node.line),
                }
            }
            Value::Object(map)
        }
    }
}

/// The text of a node that must be one.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("no text: {value}"))
}

/// The items of a node that must be a list.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("no list: {value}"))
}
