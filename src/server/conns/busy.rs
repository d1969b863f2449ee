//! The occupied streams of one connection.

use std::collections::BTreeMap;

use crate::base::id::StreamId;

use super::StreamUse;

/// The occupant of each busy stream.
#[derive(Default)]
pub(in crate::server) struct BusyStreams {
    /// The occupant of stream 0, the only stream of a connection without yamux. It needs no allocation.
    single: Option<StreamUse>,
    others: BTreeMap<StreamId, StreamUse>,
}

impl BusyStreams {
    pub(super) fn is_empty(&self) -> bool {
        self.single.is_none() && self.others.is_empty()
    }

    pub(super) fn get(&self, stream: StreamId) -> Option<StreamUse> {
        if stream == StreamId(0) { self.single } else { self.others.get(&stream).copied() }
    }

    pub(super) fn insert(&mut self, stream: StreamId, busy: StreamUse) {
        if stream == StreamId(0) {
            self.single = Some(busy);
        } else {
            self.others.insert(stream, busy);
        }
    }

    /// Frees a stream and returns its occupant.
    ///
    /// An empty `BTreeMap` keeps its last node allocated. That is released, since most connections are idle most of the
    /// time.
    pub(super) fn take(&mut self, stream: StreamId) -> Option<StreamUse> {
        if stream == StreamId(0) {
            return self.single.take();
        }
        let taken = self.others.remove(&stream);
        if self.others.is_empty() {
            self.others = BTreeMap::new();
        }
        taken
    }

    /// Returns the streams in ascending order.
    pub(in crate::server) fn iter(&self) -> impl Iterator<Item = (StreamId, StreamUse)> {
        let single = self.single.map(|busy| (StreamId(0), busy));
        single.into_iter().chain(self.others.iter().map(|(stream, busy)| (*stream, *busy)))
    }
}
