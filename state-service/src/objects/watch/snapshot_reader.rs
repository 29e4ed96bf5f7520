//! Where the first events of a watcher come from.

use common::schema::ObjectState;
use engine::service::Service;
use serde::Serialize;

use crate::{
    cluster::Cluster,
    objects::{
        ObjectResult, ObjectService,
        list::{ListItem, ListQuery, Page},
        values::{ValueService, ValueView},
    },
};

/// The objects of a scenario, or the values of another service.
pub(crate) trait SnapshotReader: Send + Sync + 'static {
    type Item: ListItem + Serialize + Send + 'static;

    fn cluster(&self) -> &Cluster;

    fn page(
        &self,
        query: &ListQuery,
    ) -> impl Future<Output = ObjectResult<Page<Self::Item>>> + Send;

    /// The version of an item and its time in ms since 1970, if it has versions.
    fn version(item: &Self::Item) -> Option<(i64, i64)>;
}

impl SnapshotReader for ObjectService {
    type Item = ObjectState;

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn page(&self, query: &ListQuery) -> impl Future<Output = ObjectResult<Page>> + Send {
        self.list(query)
    }

    fn version(state: &ObjectState) -> Option<(i64, i64)> {
        Some((state.version, state.since_ms))
    }
}

impl<S: Service> SnapshotReader for ValueService<S> {
    type Item = ValueView;

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn page(
        &self,
        query: &ListQuery,
    ) -> impl Future<Output = ObjectResult<Page<ValueView>>> + Send {
        self.list(query)
    }

    fn version(_: &ValueView) -> Option<(i64, i64)> {
        None
    }
}
