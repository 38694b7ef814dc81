//! A librados client, and its connection to one pool.

use std::ffi::{CStr, c_char};
use std::ptr::{null, null_mut};
use std::sync::{Arc, OnceLock};

use tokio::sync::Semaphore;

use super::exit::ExitGuard;
use super::{
    Answer, Explained, Handle, Library, c_string, check, close_in_background, count, plain_address,
    text_of,
};

/// Replaces librados's own limit, which blocks the submitting thread. Abandoned requests count until they are answered.
const REQUESTS_MAX: usize = 1024;
/// Enough for the owners of a lock.
const TEXT_BYTES_MAX: usize = 16 << 10;
/// The lock that librbd takes on an image's header.
const IMAGE_LOCK: &CStr = c"rbd_lock";

/// A client before it has chosen a pool. Dropping it waits for its threads.
pub(crate) struct Cluster {
    library: &'static Library,
    handle: Handle,
    _exit_guard: ExitGuard,
}

struct PoolContext {
    library: &'static Library,
    handle: Handle,
}

/// The fields are in the order in which they must be closed.
struct Handles {
    pool: PoolContext,
    cluster: Cluster,
}

type LastAction = Box<dyn FnOnce(Arc<Client>) + Send + Sync>;

/// A connected client.
pub(crate) struct Client {
    pub(super) library: &'static Library,
    pub(super) slots: Arc<Semaphore>,
    /// `None` only while it is dropped.
    handles: Option<Handles>,
    address: String,
    last_action: OnceLock<LastAction>,
}

/// The client that has an image's lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LockOwner {
    pub(crate) address: String,
    name: String,
    cookie: String,
}

impl Cluster {
    /// Creates a client with the default configuration. `user` includes `client.`.
    pub(crate) fn new(library: &'static Library, user: &str) -> Answer<Cluster> {
        let (user, mut handle) = (c_string(user)?, Handle::NULL);
        let _exit_guard = ExitGuard::new();
        // SAFETY: the strings are NUL-terminated, and `handle` is writable.
        check(unsafe { (library.rados_create2)(&mut handle, c"ceph".as_ptr(), user.as_ptr(), 0) })?;
        Ok(Cluster {
            library,
            handle,
            _exit_guard,
        })
    }

    pub(crate) fn read_configuration(&mut self, path: &str) -> Answer<()> {
        let path = c_string(path)?;
        // SAFETY: the handle is open, and the path is NUL-terminated.
        check(unsafe { (self.library.rados_conf_read_file)(self.handle, path.as_ptr()) })
    }

    pub(crate) fn set(&mut self, option: &str, value: &str) -> Answer<()> {
        let (option, value) = (c_string(option)?, c_string(value)?);
        // SAFETY: the handle is open, and the strings are NUL-terminated.
        check(unsafe {
            (self.library.rados_conf_set)(self.handle, option.as_ptr(), value.as_ptr())
        })
    }

    /// Signs in. Then `Ok(Err(_))` is a failure to open the pool.
    pub(crate) fn connect(self, pool: &str, namespace: &str) -> Answer<Answer<Arc<Client>>> {
        let library = self.library;
        // SAFETY: the handle is open and has never been connected.
        check(unsafe { (library.rados_connect)(self.handle) })?;
        let mut address = null_mut();
        // SAFETY: the handle is connected, and `address` is writable.
        check(unsafe { (library.rados_getaddrs)(self.handle, &mut address) })?;
        // SAFETY: the successful call returned a NUL-terminated string.
        let text = plain_address(&unsafe { CStr::from_ptr(address) }.to_string_lossy());
        // SAFETY: the string came from malloc, and is not used again.
        unsafe { libc::free(address.cast()) };
        Ok(self.open_pool(pool, namespace).map(|pool| {
            Arc::new(Client {
                library,
                slots: Arc::new(Semaphore::new(REQUESTS_MAX)),
                handles: Some(Handles {
                    pool,
                    cluster: self,
                }),
                address: text,
                last_action: OnceLock::new(),
            })
        }))
    }

    /// The cluster must be connected, and must outlive the result.
    fn open_pool(&self, pool: &str, namespace: &str) -> Answer<PoolContext> {
        let (pool, namespace) = (c_string(pool)?, c_string(namespace)?);
        let (library, mut handle) = (self.library, Handle::NULL);
        // SAFETY: the cluster is connected, the name is NUL-terminated, and `handle` is writable.
        check(unsafe { (library.rados_ioctx_create)(self.handle, pool.as_ptr(), &mut handle) })?;
        // SAFETY: the context is not shared yet, and the name is NUL-terminated.
        unsafe { (library.rados_ioctx_set_namespace)(handle, namespace.as_ptr()) };
        // Without this, every change to a full pool waits until there is space, even a deletion.
        // SAFETY: the context is not shared yet.
        unsafe { (library.rados_set_pool_full_try)(handle) };
        Ok(PoolContext { library, handle })
    }
}

impl Client {
    /// The `IP:0/NONCE` by which the cluster knows this client. This does not wait.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Runs `action` on its own thread once every request is answered and every image is closed. Only the first call
    /// has an effect. This does not wait.
    pub(crate) fn before_shutdown(&self, action: impl FnOnce(Arc<Client>) + Send + Sync + 'static) {
        self.last_action.get_or_init(|| Box::new(action));
    }

    /// Sends a command to the monitors, and returns its output.
    pub(crate) fn monitor_command(&self, command: &serde_json::Value) -> Answer<Vec<u8>> {
        self.explained_command(command).map_err(|(error, _)| error)
    }

    /// Like [`Client::monitor_command`], but keeps the message of a failure.
    pub(crate) fn explained_command(&self, command: &serde_json::Value) -> Explained<Vec<u8>> {
        let command = c_string(&command.to_string()).map_err(|error| (error, String::new()))?;
        let (mut text, mut text_length): (*mut c_char, usize) = (null_mut(), 0);
        let (mut output, mut length): (*mut c_char, usize) = (null_mut(), 0);
        let (send, cluster) = (
            self.library.rados_mon_command,
            self.handles().cluster.handle,
        );
        // SAFETY: the cluster is connected, there is one NUL-terminated command, and the outputs are writable.
        let status = unsafe {
            send(
                cluster,
                &command.as_ptr(),
                1,
                null(),
                0,
                &mut output,
                &mut length,
                &mut text,
                &mut text_length,
            )
        };
        let [output, text] = [(output, length), (text, text_length)].map(|(buffer, length)| {
            let mut bytes = Vec::<u8>::new();
            if !buffer.is_null() {
                // SAFETY: librados returned a buffer of this length.
                bytes.extend(unsafe { std::slice::from_raw_parts(buffer.cast::<u8>(), length) });
                // SAFETY: librados allocated the buffer, and it is not used again.
                unsafe { (self.library.rados_buffer_free)(buffer) };
            }
            bytes
        });
        check(status).map_err(|error| (error, String::from_utf8_lossy(&text).into_owned()))?;
        Ok(output)
    }

    /// Afterwards an OSD serves this client only when it knows all current blocklist entries.
    pub(crate) fn wait_for_latest_map(&self) -> Answer<()> {
        // SAFETY: the cluster is connected.
        check(unsafe { (self.library.rados_wait_for_latest_osdmap)(self.handles().cluster.handle) })
    }

    /// Checks that an object exists in any pool and namespace.
    pub(crate) fn stat_in(&self, pool: &str, namespace: &str, object: &str) -> Answer<()> {
        let (pool, object) = (
            self.handles().cluster.open_pool(pool, namespace)?,
            c_string(object)?,
        );
        // SAFETY: the context is open, the name is NUL-terminated, and the outputs are writable.
        check(unsafe { (self.library.rados_stat)(pool.handle, object.as_ptr(), &mut 0, &mut 0) })
    }

    /// Returns the owner of the lock on an image's header, or the first owner of a shared lock.
    pub(crate) fn lock_owner(&self, header: &str) -> Answer<Option<LockOwner>> {
        let header = c_string(header)?;
        let mut buffers = [(); 4].map(|()| (vec![0; TEXT_BYTES_MAX], TEXT_BYTES_MAX));
        let [tag, names, cookies, addresses] = &mut buffers;
        // SAFETY: the context is open, the strings are NUL-terminated, and each buffer has the length beside it.
        let owners = count(unsafe {
            (self.library.rados_list_lockers)(
                self.pool(),
                header.as_ptr(),
                IMAGE_LOCK.as_ptr(),
                &mut 0,
                tag.0.as_mut_ptr(),
                &mut tag.1,
                names.0.as_mut_ptr(),
                &mut names.1,
                cookies.0.as_mut_ptr(),
                &mut cookies.1,
                addresses.0.as_mut_ptr(),
                &mut addresses.1,
            )
        })?;
        Ok((owners > 0).then(|| LockOwner {
            address: plain_address(&text_of(&addresses.0)),
            name: text_of(&names.0),
            cookie: text_of(&cookies.0),
        }))
    }

    /// Removes this owner's lock, and no later one. It does not stop the owner's writes.
    pub(crate) fn break_lock(&self, header: &str, owner: &LockOwner) -> Answer<()> {
        let (header, name, cookie) = (
            c_string(header)?,
            c_string(&owner.name)?,
            c_string(&owner.cookie)?,
        );
        let (break_lock, lock) = (self.library.rados_break_lock, IMAGE_LOCK.as_ptr());
        // SAFETY: the context is open, and the strings are NUL-terminated.
        check(unsafe {
            break_lock(
                self.pool(),
                header.as_ptr(),
                lock,
                name.as_ptr(),
                cookie.as_ptr(),
            )
        })
    }

    pub(super) fn pool(&self) -> Handle {
        self.handles().pool.handle
    }

    fn handles(&self) -> &Handles {
        self.handles.as_ref().expect("the client is not dropped")
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let handles = self.handles.take();
        let Some(action) = self.last_action.take() else {
            return close_in_background(move || drop(handles));
        };
        let successor = Arc::new(Client {
            library: self.library,
            slots: self.slots.clone(),
            handles,
            address: self.address.clone(),
            last_action: OnceLock::new(),
        });
        close_in_background(move || action(successor));
    }
}

impl Drop for PoolContext {
    fn drop(&mut self) {
        // SAFETY: every request and image keeps its client, so none uses the context any more.
        unsafe { (self.library.rados_ioctx_destroy)(self.handle) };
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // SAFETY: the cluster's contexts are closed before it.
        unsafe { (self.library.rados_shutdown)(self.handle) };
        // Ceph's threads allocate in all of glibc's arenas, and each arena would otherwise keep its peak.
        #[cfg(target_env = "gnu")]
        // SAFETY: the call has no preconditions.
        unsafe {
            libc::malloc_trim(0)
        };
    }
}
