//! Accessors of a stored key and of a change to one, which spare programs the conventions of etcd's messages.

use crate::{Event, EventType, KeyValue};

impl KeyValue {
    /// The ID of the key's lease, as all calls for leases take and return it. `None` if the key has no lease.
    pub fn lease_id(&self) -> Option<u64> {
        (self.lease != 0).then_some(self.lease.cast_unsigned())
    }

    /// The name of the lock or election that this key holds or awaits. Such a key is `NAME/LEASE`, with the
    /// ID of its own lease in hex. `None` for an ordinary key.
    pub fn lock_name(&self) -> Option<&[u8]> {
        self.key.strip_suffix(format!("/{:x}", self.lease_id()?).as_bytes())
    }
}

impl Event {
    /// The key that was set or deleted.
    pub fn key(&self) -> &[u8] {
        self.kv.as_ref().map_or(&[], |kv| &kv.key)
    }

    /// The key's new value, or `None` if the key was deleted.
    pub fn value(&self) -> Option<&[u8]> {
        self.kv.as_ref().filter(|_| self.r#type() == EventType::Put).map(|kv| &*kv.value)
    }
}
