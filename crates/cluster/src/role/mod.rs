//! This node's current role in its cluster: whether it leads or follows, and whether it is shutting
//! down or excluded. Almost every other component reads this state.

pub(crate) mod exclusion;
pub(crate) mod leadership;
pub(crate) mod lifecycle;
