//! The service tier: the operations of kvstore, a file each. It holds what every protocol must enforce (rights, limits, the
//! byte budget, shutting down), and knows neither HTTP nor SQL. A protocol begins with [`Service::enter`].

mod access;
mod access_document;
mod archive;
mod backup;
mod backup_record;
mod backup_turns;
mod batch;
mod caller_cache;
mod changes;
mod delete_range;
mod delete_value;
mod error;
mod grant;
mod health;
mod limits;
mod links;
mod load;
mod manage_tokens;
mod members;
mod messages;
mod nodes;
mod patch_value;
mod put_value;
mod read_each;
mod read_folders;
mod read_many;
mod read_previews;
mod read_range;
mod read_value;
mod refusals;
mod restore;
mod right;
mod scheduled_backups;
mod service;
mod session;
mod tokens;
mod transact;
mod uploads;

pub use access::Caller;
pub use access_document::{NewToken, TokenRecord, count_tokens};
pub use backup::BackupAnswer;
pub use backup_record::BackupHealth;
pub use backup_turns::Transfer;
pub use batch::{BatchAnswer, BatchItem};
pub use caller_cache::CallerCache;
pub use changes::{ChangesPage, ChangesQuery, Listener};
pub use delete_range::DeletedRange;
pub use delete_value::{DeleteAnswer, DeleteValue};
pub use error::ServiceError;
pub use grant::Grant;
pub use health::Health;
pub use kvstore_storage::{
    ArchiveHealth, Budget, ClusterStatus, Held, MemberRole, MemberStatus, MembershipChange, Reason,
    Refusal, RefusalClass, Reservation, Shortage, Status, Store, StoreError, StoreState,
};
pub use messages::Channel;
pub use nodes::{NodeState, OtherNodes};
pub use patch_value::{PatchAnswer, PatchValue};
pub use put_value::{PutAnswer, PutValue};
pub use read_folders::{FoldersAnswer, FoldersQuery};
pub use read_many::ManyAnswer;
pub use read_previews::PreviewsAnswer;
pub use read_range::RangeAnswer;
pub use read_value::ReadAnswer;
pub use refusals::PendingRefusal;
pub use right::Right;
pub use scheduled_backups::BackupSchedule;
pub use service::{Limits, Service};
pub use session::{Demand, Pause, Session};
pub use tokens::{Tokens, Unauthenticated};
pub use transact::{Content, Need, ReadPool, Transaction, Transactions, View, ViewError};
pub use uploads::Upload;
