//! The data features that a cluster enables through its log, and the ones that this node knows to
//! be enabled. `membership/upgrade_gate.rs` decides when to enable them.

use std::sync::atomic::{AtomicU8, Ordering};

use kvstore_embedded::replication::DataFeature;

use crate::transport::messages::{COLLECTIONS_VERSION, FIELD_TTLS_VERSION};

const COLLECTIONS_META_KEY: &str = "collections";
const FIELD_TTLS_META_KEY: &str = "field-ttls";

pub(crate) struct ClusterFeature {
    /// The name for messages.
    pub(crate) name: &'static str,
    pub(crate) data: DataFeature,
    /// The first message version that supports the feature.
    pub(crate) version: u8,
    /// The engine metadata key that exists once the cluster has enabled the feature.
    pub(crate) meta_key: &'static str,
    /// The metadata to commit, which enables the earlier features too.
    pub(crate) enabling_meta: &'static [(&'static str, &'static [u8])],
}

pub(crate) const COLLECTIONS: ClusterFeature = ClusterFeature {
    name: "collections",
    data: DataFeature::Collections,
    version: COLLECTIONS_VERSION,
    meta_key: COLLECTIONS_META_KEY,
    enabling_meta: &[(COLLECTIONS_META_KEY, &[1])],
};

pub(crate) const FIELD_TTLS: ClusterFeature = ClusterFeature {
    name: "field TTLs",
    data: DataFeature::FieldTtls,
    version: FIELD_TTLS_VERSION,
    meta_key: FIELD_TTLS_META_KEY,
    enabling_meta: &[(COLLECTIONS_META_KEY, &[1]), (FIELD_TTLS_META_KEY, &[1])],
};

/// All features, newest first.
pub(crate) const FEATURES: &[ClusterFeature] = &[FIELD_TTLS, COLLECTIONS];

/// The features whose log entries this node has applied.
#[derive(Default)]
pub(crate) struct EnabledFeatures {
    /// The message version of the newest enabled feature, which implies all earlier ones.
    version: AtomicU8,
}

impl EnabledFeatures {
    pub(crate) fn contains(&self, feature: &ClusterFeature) -> bool {
        self.version.load(Ordering::Acquire) >= feature.version
    }

    pub(crate) fn insert(&self, feature: &ClusterFeature) {
        self.version.fetch_max(feature.version, Ordering::AcqRel);
    }

    /// Returns the newest enabled feature that a node with this message version lacks.
    pub(crate) fn missing_from(&self, version: u8) -> Option<&'static ClusterFeature> {
        FEATURES.iter().find(|feature| version < feature.version && self.contains(feature))
    }
}
