//! The replicated state, the commands that change it, and the rules that apply them.

pub(crate) mod apply;
pub mod command;
pub mod event;
pub mod level;
pub mod limits;
pub mod rejection;
pub mod reply;
pub(crate) mod rules;
pub mod settings;
pub mod state;
pub(crate) mod text;
