//! The fields of version 6 of the plugin protocol that this provider uses, with the protocol's field numbers.

use std::collections::BTreeMap;

use prost::Message;

/// Declares messages. Each field has prost's description of its type, and its number.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty = ($($wire:tt)*);)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Message)]
        pub struct $name {
            $(#[prost($($wire)*)] pub $field: $type,)*
        }
    )*};
}

pub const SEVERITY_ERROR: i32 = 1;
pub const SEVERITY_WARNING: i32 = 2;
pub const NESTING_SINGLE: i32 = 1;
pub const NESTING_LIST: i32 = 2;

messages! {
    /// Also `RawState`, whose first field is JSON.
    DynamicValue {
        bytes: Vec<u8> = (bytes, tag = "1");
    }
    Diagnostic {
        severity: i32 = (int32, tag = "1");
        summary: String = (string, tag = "2");
    }
    AttributePath {
        steps: Vec<Step> = (message, repeated, tag = "1");
    }
    Step {
        attribute: Option<String> = (string, optional, tag = "1");
        index: Option<i64> = (int64, optional, tag = "3");
    }
    Schema {
        block: Option<Block> = (message, optional, tag = "2");
    }
    Block {
        attributes: Vec<Attribute> = (message, repeated, tag = "2");
        nested: Vec<NestedBlock> = (message, repeated, tag = "3");
        description: String = (string, tag = "4");
    }
    Attribute {
        name: String = (string, tag = "1");
        type_json: String = (string, tag = "2");
        description: String = (string, tag = "3");
        required: bool = (bool, tag = "4");
        optional: bool = (bool, tag = "5");
        computed: bool = (bool, tag = "6");
        sensitive: bool = (bool, tag = "7");
        write_only: bool = (bool, tag = "11");
    }
    NestedBlock {
        name: String = (string, tag = "1");
        block: Option<Block> = (message, optional, tag = "2");
        nesting: i32 = (int32, tag = "3");
    }
    SchemaResponse {
        provider: Option<Schema> = (message, optional, tag = "1");
        resources: BTreeMap<String, Schema> = (btree_map = "string, message", tag = "2");
    }
    /// Validates a resource, configures the provider, or reads a resource.
    ValueRequest {
        type_name: String = (string, tag = "1");
        value: Option<DynamicValue> = (message, optional, tag = "2");
    }
    DiagnosticsResponse {
        diagnostics: Vec<Diagnostic> = (message, repeated, tag = "1");
    }
    UpgradeRequest {
        type_name: String = (string, tag = "1");
        json: Option<DynamicValue> = (message, optional, tag = "3");
    }
    /// The result of an upgrade or a read.
    StateResponse {
        state: Option<DynamicValue> = (message, optional, tag = "1");
        diagnostics: Vec<Diagnostic> = (message, repeated, tag = "2");
    }
    /// Plans or applies a change.
    ChangeRequest {
        type_name: String = (string, tag = "1");
        prior: Option<DynamicValue> = (message, optional, tag = "2");
        planned: Option<DynamicValue> = (message, optional, tag = "3");
        config: Option<DynamicValue> = (message, optional, tag = "4");
    }
    PlanResponse {
        planned: Option<DynamicValue> = (message, optional, tag = "1");
        requires_replace: Vec<AttributePath> = (message, repeated, tag = "2");
        diagnostics: Vec<Diagnostic> = (message, repeated, tag = "4");
    }
    ApplyResponse {
        state: Option<DynamicValue> = (message, optional, tag = "1");
        diagnostics: Vec<Diagnostic> = (message, repeated, tag = "3");
    }
    ImportRequest {
        type_name: String = (string, tag = "1");
        id: String = (string, tag = "2");
    }
    ImportResponse {
        resources: Vec<ValueRequest> = (message, repeated, tag = "1");
        diagnostics: Vec<Diagnostic> = (message, repeated, tag = "2");
    }
}
