//! Responses about keys: a node of the tree, its former state, and how both are printed.

use lockstep_host::golang::json_string;
use serde::Deserialize;

use super::client::{Error, or_default, parse};
use super::http;
use crate::{emit_live, say_error};

#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub(super) struct Response {
    #[serde(default)]
    pub action: String,
    pub node: Node,
    #[serde(default, rename = "prevNode")]
    former: Option<Node>,
    /// The index of the store when the response was made.
    #[serde(skip)]
    index: u64,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Node {
    pub key: String,
    pub dir: bool,
    pub value: String,
    pub nodes: Option<Vec<Node>>,
    created_index: u64,
    pub modified_index: u64,
    expiration: Option<String>,
    ttl: i64,
}

/// The server's refusal of a request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Refusal {
    #[serde(rename = "errorCode")]
    code: i64,
    #[serde(deserialize_with = "or_default")]
    message: String,
    #[serde(deserialize_with = "or_default")]
    cause: String,
    index: u64,
}

impl Response {
    /// Reads the answer to a request. Returns `None` if there is no body, which means that a watch has ended without a
    /// change.
    pub(super) fn read(response: &http::Response) -> Result<Option<Response>, Error> {
        if !matches!(response.status, 200 | 201) {
            let Refusal { code, message, cause, index } = parse(&response.body).map_err(|_| Error::not_etcd())?;
            return Err(Error::other(format!("{code}: {message} ({cause}) [{index}]")));
        }
        if response.body.is_empty() {
            return Ok(None);
        }
        let read: Response = parse(&response.body).map_err(|_| Error::not_etcd())?;
        Ok(Some(Response { index: response.index, ..read }))
    }

    /// Prints the response in one of the formats of `--output`.
    pub(super) fn print(&self, format: &str) {
        let Response { action, node, former, index } = self;
        let is_deletion = action == "delete";
        let former_value = former.as_ref().map(|former| format!("PrevNode.Value: {}\n", former.value));
        let text = match format {
            "simple" if is_deletion => former_value.unwrap_or_default(),
            "simple" => format!("{}\n", node.value),
            "extended" => {
                let value = if is_deletion { String::new() } else { format!("\n{}\n", node.value) };
                format!(
                    "Key: {}\nCreated-Index: {}\nModified-Index: {}\n{}TTL: {}\nIndex: {index}\n{value}",
                    node.key,
                    node.created_index,
                    node.modified_index,
                    former_value.unwrap_or_default(),
                    node.ttl,
                )
            }
            "json" => {
                let former = former.as_ref().map_or("null".to_owned(), Node::json);
                let action = json_string(action.as_bytes());
                format!("{{\"action\":{action},\"node\":{},\"prevNode\":{former}}}\n", node.json())
            }
            _ => return say_error(&format!("Unsupported output format: {format}")),
        };
        emit_live(text.as_bytes());
    }
}

impl Node {
    fn json(&self) -> String {
        let dir = if self.dir { "\"dir\":true," } else { "" };
        let nodes = self.nodes.as_ref().map_or("null".to_owned(), |nodes| {
            let nodes: Vec<_> = nodes.iter().map(Node::json).collect();
            format!("[{}]", nodes.join(","))
        });
        let expiration =
            self.expiration.as_ref().map(|time| format!(",\"expiration\":{}", json_string(time.as_bytes())));
        let ttl = if self.ttl == 0 { String::new() } else { format!(",\"ttl\":{}", self.ttl) };
        format!(
            "{{\"key\":{},{dir}\"value\":{},\"nodes\":{nodes},\"createdIndex\":{},\"modifiedIndex\":{}{}{ttl}}}",
            json_string(self.key.as_bytes()),
            json_string(self.value.as_bytes()),
            self.created_index,
            self.modified_index,
            expiration.unwrap_or_default(),
        )
    }
}
