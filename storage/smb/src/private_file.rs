//! An open private file.
//!
//! Servers refuse to replace a file that is open, so this has no handle between calls.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use session_store::{File, Result, StoreError};

use crate::compound::Step;
use crate::contents::read_data;
use crate::handle::{Attributes, Handle, visit};
use crate::layout::SharePath;
use crate::request::{CREDIT_BYTES, Mode};
use crate::tree::Tree;

pub(crate) struct PrivateFile {
    tree: Arc<Tree>,
    path: SharePath,
    attributes: Attributes,
    /// The whole of a small file. Private files never change, and this stays readable when the file is replaced.
    content: Option<Bytes>,
}

impl PrivateFile {
    pub(crate) async fn open(tree: &Arc<Tree>, path: &SharePath) -> Result<PrivateFile> {
        let request = Step::read(0, CREDIT_BYTES);
        let (attributes, reply) = visit(tree, path, Mode::Read, Some(request)).await?;
        let start = read_data(tree, path, reply)?;
        Ok(PrivateFile {
            tree: tree.clone(),
            path: path.clone(),
            attributes,
            content: (start.len() as u64 >= attributes.size_bytes).then_some(start),
        })
    }

    async fn reopen(&self) -> Result<Handle> {
        let handle = Handle::open(&self.tree, &self.path, Mode::Read).await?;
        if handle.attributes.identity != self.attributes.identity {
            let text = format!("`{}` was replaced; open it again", self.path.as_str());
            return Err(StoreError::Unavailable(text));
        }
        Ok(handle)
    }

    fn refuse(&self) -> Result<()> {
        let text = format!("the private file `{}` has no lock", self.path.as_str());
        Err(StoreError::Invalid(text))
    }
}

#[async_trait]
impl File for PrivateFile {
    async fn read(&self, offset: u64, length: u32) -> Result<Bytes> {
        let Some(content) = &self.content else {
            return self.reopen().await?.read(offset, length).await;
        };
        let start = offset.min(content.len() as u64) as usize;
        Ok(content.slice(start..content.len().min(start + length as usize)))
    }

    async fn next_data(&self, offset: u64) -> Result<Option<Range<u64>>> {
        match &self.content {
            Some(content) => Ok(Some(offset..content.len() as u64).filter(|it| !it.is_empty())),
            None => self.reopen().await?.next_data(offset).await,
        }
    }

    async fn lock(&mut self, _token: u32) -> Result<()> {
        self.refuse()
    }

    async fn unlock(&mut self) -> Result<()> {
        Ok(())
    }

    fn needs_flush(&self) -> bool {
        true
    }

    async fn write(&self, _offset: u64, _data: Bytes) -> Result<()> {
        self.refuse()
    }

    async fn zero(&self, _offset: u64, _length: u64) -> Result<()> {
        self.refuse()
    }

    async fn flush(&self) -> Result<()> {
        self.refuse()
    }

    async fn grow(&self, _size_bytes: u64) -> Result<()> {
        self.refuse()
    }

    async fn remove(self: Box<Self>) -> Result<()> {
        self.refuse()
    }
}
