//! The table of API operations. Each line gives an operation's name, handler, class, routes, and
//! specific problem kinds.
//!
//! Routing (`urls.rs`), handler dispatch (`views/mod.rs`), the OpenAPI document (`openapi/mod.rs`)
//! and the metrics are all generated from this table. The rest of an operation's documentation is
//! on its handler.

use http::Method;

/// The base path of the API.
pub(crate) const BASE: &str = "/kv-store/v1";
/// The path prefix of a key.
pub(crate) const KV: &str = "/kv-store/v1/kv/";
/// The path prefix of a key whose elements are requested.
pub(crate) const ELEMENTS: &str = "/kv-store/v1/elements/";
/// The path prefix of the operations that run Redis commands.
pub(crate) const REDIS: &str = "/kv-store/v1/redis";
/// The path prefix of a cluster member's ID.
pub(crate) const MEMBERS: &str = "/kv-store/v1/cluster/members/";
/// The path prefix of a token name.
pub(crate) const TOKENS: &str = "/kv-store/v1/tokens/";

/// Determines how the middleware treats an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OperationClass {
    /// Reads keys. It requires a token and is rejected if too many requests are in flight.
    Read,
    /// May change data. It has the same token and load shedding rules as `Read`, and a 5xx response
    /// also reports the write's outcome.
    Write,
    /// Requires a token but is exempt from load shedding, because it has a separate limit or must
    /// work during an overload.
    NeverShed,
    /// A health check for supervisors and load balancers. It needs no token and is always served.
    Probe,
    /// Static content. It needs no token because it is identical on every server and a browser
    /// could not send a token for it.
    Document,
}

/// An HTTP method and path, and the operation that they map to.
pub(crate) struct Route {
    pub(crate) method: Method,
    /// The path template, as it appears in the OpenAPI document.
    pub(crate) path: &'static str,
    pub(crate) operation: Operation,
}

/// Passes the operation table to the macro `$then`, which generates code from the columns that it
/// needs. `define` below is an example. The columns are:
///
/// 1. The variant of `Operation`.
/// 2. The handler in `views`. Its name is also the operation's name in metrics and logs.
/// 3. The `OperationClass`.
/// 4. The routes, each as a method and a path template.
/// 5. The `ProblemKind` values that the OpenAPI document lists in addition to the common ones.
macro_rules! with_operations {
    ($then:ident) => {
        $then! {
            ReadValue        read_value        Read      [GET "/kv-store/v1/kv/{key}/"]                                              [KeyNotFound, WrongType, PreconditionFailed, RangeNotSatisfiable]
            PutValue         put_value         Write     [PUT "/kv-store/v1/kv/{key}/", PUT "/kv-store/v1/kv/"]                      []
            PatchValue       patch_value       Write     [PATCH "/kv-store/v1/kv/{key}/", PATCH "/kv-store/v1/kv/"]                  [KeyNotFound, PatchConflict]
            HeadValue        head_value        Read      [HEAD "/kv-store/v1/kv/{key}/"]                                             [KeyNotFound, WrongType, PreconditionFailed]
            DeleteValue      delete_value      Write     [DELETE "/kv-store/v1/kv/{key}/"]                                           [KeyNotFound]
            DeleteRange      delete_range      Write     [DELETE "/kv-store/v1/kv/"]                                                 [KeyNotFound]
            ReadRange        read_range        Read      [GET "/kv-store/v1/kv/"]                                                    []
            HeadRange        head_range        Read      [HEAD "/kv-store/v1/kv/"]                                                   []
            Export           export            NeverShed [GET "/kv-store/v1/export/", HEAD "/kv-store/v1/export/"]                   [BadQuery, NotSupported, Overloaded, Unavailable]
            Batch            batch             Write     [POST "/kv-store/v1/kv/batch/"]                                             [PatchConflict]
            Restore          restore           Write     [POST "/kv-store/v1/restore/"]                                              []
            ReadMany         read_many         Read      [POST "/kv-store/v1/read/"]                                                 []
            ReadElements     read_elements     Read      [GET "/kv-store/v1/elements/{key}/", HEAD "/kv-store/v1/elements/{key}/", GET "/kv-store/v1/elements/", HEAD "/kv-store/v1/elements/"] [KeyNotFound, WrongType]
            AppendElements   append_elements   Write     [POST "/kv-store/v1/elements/{key}/", POST "/kv-store/v1/elements/"]        [WrongType]
            RedisCommand     redis_command     Write     [POST "/kv-store/v1/redis/"]                                                [CommandFailed]
            RedisPipeline    redis_pipeline    Write     [POST "/kv-store/v1/redis/pipeline/"]                                       []
            RedisTransaction redis_transaction Write     [POST "/kv-store/v1/redis/multi-exec/"]                                     [CommandFailed]
            Backup           backup            NeverShed [GET "/kv-store/v1/backup/", HEAD "/kv-store/v1/backup/"]                   [BadQuery, TooManyBackups, Unavailable, NotSupported, NoSpace]
            SnapshotArchive  snapshot_archive  NeverShed [POST "/kv-store/v1/archive/snapshot/"]                                     [BadQuery, NotSupported]
            StartCompaction  start_compaction  NeverShed [POST "/kv-store/v1/compaction/"]                                           [BadQuery, NotSupported]
            ReadCompaction   read_compaction   NeverShed [GET "/kv-store/v1/compaction/", HEAD "/kv-store/v1/compaction/"]           [BadQuery, NotSupported]
            ReadUsage        read_usage        Read      [GET "/kv-store/v1/usage/", HEAD "/kv-store/v1/usage/"]                     []
            ReadSlowLog      read_slow_log     NeverShed [GET "/kv-store/v1/slowlog/", HEAD "/kv-store/v1/slowlog/"]                 [BadQuery]
            Changes          changes           NeverShed [GET "/kv-store/v1/changes/", HEAD "/kv-store/v1/changes/"]                 [BadQuery, ChangesPurged, NotSupported, Unavailable]
            Health           health            Probe     [GET "/kv-store/v1/health/", HEAD "/kv-store/v1/health/"]                   [BadQuery]
            ReadMembers      read_members      NeverShed [GET "/kv-store/v1/cluster/members/", HEAD "/kv-store/v1/cluster/members/"] [BadQuery, NotSupported]
            AddMember        add_member        NeverShed [POST "/kv-store/v1/cluster/members/"]                                      [BadQuery, BadJson, BadBody, MediaType, MembershipConflict, NotSupported, Unavailable]
            RemoveMember     remove_member     NeverShed [DELETE "/kv-store/v1/cluster/members/{id}/"]                               [BadQuery, MembershipConflict, NotSupported, Unavailable]
            MoveLead         move_lead         NeverShed [POST "/kv-store/v1/cluster/leader/"]                                       [BadQuery, BadJson, BadBody, MediaType, MembershipConflict, NotSupported, Unavailable]
            ReadTokens       read_tokens       NeverShed [GET "/kv-store/v1/tokens/", HEAD "/kv-store/v1/tokens/"]                   [BadQuery, TokenConflict, Unavailable]
            CreateToken      create_token      NeverShed [POST "/kv-store/v1/tokens/"]                                               [BadQuery, BadJson, BadBody, MediaType, TokenConflict, Unavailable]
            RevokeToken      revoke_token      NeverShed [DELETE "/kv-store/v1/tokens/{name}/"]                                      [BadQuery, TokenConflict, TokenNotFound, Unavailable]
            ReadAccess       read_access       NeverShed [GET "/kv-store/v1/access/", HEAD "/kv-store/v1/access/"]                   [BadQuery, Unavailable]
            CreateLink       create_link       NeverShed [POST "/kv-store/v1/links/"]                                                [BadQuery, BadJson, BadBody, MediaType]
            Leads            leads             Probe     [GET "/kv-store/v1/health/leader/", HEAD "/kv-store/v1/health/leader/"]     []
            Livez            livez             Probe     [GET "/livez", HEAD "/livez"]                                               []
            Readyz           readyz            Probe     [GET "/readyz", HEAD "/readyz"]                                             []
            Metrics          metrics           NeverShed [GET "/metrics", HEAD "/metrics"]                                           []
            Schema           schema            Document  [GET "/kv-store/schema/", HEAD "/kv-store/schema/"]                         [BadQuery]
            Admin            admin             Document  [GET "/kv-store/admin/", HEAD "/kv-store/admin/"]                           [BadQuery, PreconditionFailed]
            Docs             docs              Document  [GET "/kv-store/docs/", HEAD "/kv-store/docs/"]                             [BadQuery, PreconditionFailed]
            Redoc            redoc             Document  [GET "/kv-store/redoc/", HEAD "/kv-store/redoc/"]                           [BadQuery, PreconditionFailed]
            Asset            asset             Document  [GET "/kv-store/assets/{file}", HEAD "/kv-store/assets/{file}"]             [BadQuery, PreconditionFailed, UnknownPath]
            Index            index             Document  [GET "/", HEAD "/"]                                                         []
            Calls            calls             Write     [POST "/kv-store/v1/calls/"]                                                [UnknownPath]
        }
    };
}
pub(crate) use with_operations;

macro_rules! define {
    ($($operation:ident $name:ident $class:ident [$($method:ident $path:literal),+] $problems:tt)+) => {
        /// An API operation.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Operation {
            $($operation,)+
            /// The path or method does not match any route.
            Unknown,
        }

        impl Operation {
            /// All operations, indexed by `operation as usize`.
            pub(crate) const ALL: &[Self] = &[$(Self::$operation,)+ Self::Unknown];

            /// Returns the operation's name for metrics and logs.
            pub(crate) const fn name(self) -> &'static str {
                match self {
                    $(Self::$operation => stringify!($name),)+
                    Self::Unknown => "unknown",
                }
            }

            const fn class(self) -> OperationClass {
                match self {
                    $(Self::$operation => OperationClass::$class,)+
                    Self::Unknown => OperationClass::NeverShed,
                }
            }
        }

        /// All routes.
        pub(crate) static ROUTES: &[Route] =
            &[$($(Route { method: Method::$method, path: $path, operation: Operation::$operation }),+),+];
    };
}
with_operations!(define);

impl Operation {
    /// Returns whether the operation may change data, in which case a 5xx response must report the
    /// outcome.
    pub(crate) const fn is_write(self) -> bool {
        matches!(self.class(), OperationClass::Write)
    }

    /// Returns whether the operation is a health check for supervisors and load balancers.
    pub(crate) const fn is_probe(self) -> bool {
        matches!(self.class(), OperationClass::Probe)
    }

    /// Returns whether the operation is available without a token.
    pub(crate) const fn is_public(self) -> bool {
        matches!(self.class(), OperationClass::Probe | OperationClass::Document)
    }

    /// Returns whether the operation is rejected when too many requests are in flight.
    pub(crate) const fn can_be_shed(self) -> bool {
        matches!(self.class(), OperationClass::Read | OperationClass::Write)
    }

    /// Returns whether the operation may be one of the requests that `POST /calls/` carries. This
    /// excludes the operations that wait, stream or administer the store.
    pub(crate) const fn can_be_combined(self) -> bool {
        self.can_be_shed() && !matches!(self, Self::Calls | Self::Restore | Self::ReadUsage)
    }

    /// Returns whether the request needs CSRF protection because it changes something or is
    /// expensive.
    pub(crate) fn needs_origin_check(self, method: &Method) -> bool {
        !method.is_safe() || matches!(self, Self::Backup | Self::Export)
    }
}
