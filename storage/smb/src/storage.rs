//! A share with its credentials.

use std::sync::{Arc, Mutex, Weak};

use async_trait::async_trait;
use host_util::lock::MutexExt;
use session_store::{Result, Session, Storage, StoreError};

use crate::account::Account;
use crate::layout::{self, SharePath};
use crate::link::detached;
use crate::session::SmbSession;
use crate::sign_in::{before_session, sign_in};
use crate::tree::Tree;
use crate::{SmbConfig, directory};

pub(crate) struct SmbStorage {
    config: Arc<SmbConfig>,
    account: Arc<Account>,
    root: SharePath,
    /// The sessions so far, oldest first. Tidying borrows one instead of signing in.
    trees: Mutex<Vec<Weak<Tree>>>,
}

impl SmbStorage {
    pub(crate) fn new(config: SmbConfig) -> Result<SmbStorage> {
        let is_bad = |name: &str| name.is_empty() || name.contains(['/', '\\', '\0']);
        if is_bad(&config.host) || is_bad(&config.share) {
            let text = "an SMB volume needs the name of one server and one share";
            return Err(StoreError::Invalid(text.into()));
        }
        Ok(SmbStorage {
            account: Arc::new(Account::new(&config)?),
            root: SharePath::default().join(config.directory.trim_matches('/'))?,
            config: Arc::new(config),
            trees: Mutex::default(),
        })
    }

    async fn new_tree(&self) -> Result<Arc<Tree>> {
        let (config, account, root) =
            (self.config.clone(), self.account.clone(), self.root.clone());
        // An attempt must be recorded even if its caller has given up.
        detached(async move {
            let session = sign_in(&config, &account, None).await?;
            let tree = Tree::connect(session, &config, root).await;
            tree.map_err(before_session)
        })
        .await
    }

    fn open_tree(&self) -> Option<Arc<Tree>> {
        let trees = self.trees.locked();
        let mut trees = trees.iter().filter_map(Weak::upgrade);
        trees.find(|it| it.link.is_open())
    }
}

#[async_trait]
impl Storage for SmbStorage {
    async fn connect(&self) -> Result<Arc<dyn Session>> {
        let tree = self.new_tree().await?;
        let mut trees = self.trees.locked();
        trees.retain(|it| it.strong_count() > 0);
        trees.push(Arc::downgrade(&tree));
        Ok(Arc::new(SmbSession {
            tree,
            config: self.config.clone(),
            account: self.account.clone(),
        }))
    }

    async fn tidy(&self) -> Result<()> {
        let tree = match self.open_tree() {
            Some(tree) => tree,
            None => {
                // Repeating a rejected attempt every few minutes would lock the account.
                self.account.check_not_rejected().await?;
                self.new_tree().await?
            }
        };
        if !tree.is_writable {
            return Ok(());
        }
        for name in [layout::DRAFTS, layout::HOLDERS] {
            let path = tree.root.child(name);
            for entry in directory::list(&tree, &path, "*").await? {
                directory::sweep(&tree, &path.child(&entry.name)).await?;
            }
        }
        Ok(())
    }
}
