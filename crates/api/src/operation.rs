//! The operations of the API, a line each: its name, how it is treated, where it is, and what problems it has of its own. Everything that
//! goes by operations is made from these lines: the routes (`urls.rs`), the calls of the views (`views.rs`), the OpenAPI document
//! (`openapi.rs`) and the metrics. What else there is to say of an operation stands with its view.

use http::Method;

use crate::problem::Kind;

/// Where the API lives.
pub(crate) const BASE: &str = "/kv-store/v1";
/// What comes before a key.
pub(crate) const KV: &str = "/kv-store/v1/kv/";
/// What comes before the id of a cluster's node.
pub(crate) const MEMBERS: &str = "/kv-store/v1/cluster/members/";
/// What comes before the name of a token.
pub(crate) const TOKENS: &str = "/kv-store/v1/tokens/";

/// How an operation is treated by what is around its view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OperationClass {
    /// Reads keys. It needs the token, and is refused when too many requests are under way.
    Read,
    /// Can change data: treated as a read, and a 5xx says what became of it.
    Write,
    /// Needs the token and is never refused for others' sake: it has a limit of its own, or must work when nothing else does.
    Unshed,
    /// What supervisors and load balancers ask: without a token, and always.
    Probe,
    /// Without a token: the same at every server, and a browser could not send a token for it.
    Document,
}

/// One method at one path.
pub(crate) struct Route {
    pub(crate) method: Method,
    /// The path as the OpenAPI document writes it.
    pub(crate) path: &'static str,
    pub(crate) operation: Operation,
}

impl Route {
    /// Whether a request there names a key: in its path, or with `?key=`.
    pub(crate) fn has_key(&self) -> bool {
        self.path == KV || self.path.ends_with("/{key}/")
    }
}

/// Gives the lines to another macro. An operation's view has the operation's name.
macro_rules! with_operations {
    ($then:ident) => {
        $then! {
            ReadValue    read_value    Read      [GET "/kv-store/v1/kv/{key}/"]                              [KeyNotFound, PreconditionFailed, RangeNotSatisfiable]
            PutValue     put_value     Write     [PUT "/kv-store/v1/kv/{key}/", PUT "/kv-store/v1/kv/"]      []
            PatchValue   patch_value   Write     [PATCH "/kv-store/v1/kv/{key}/", PATCH "/kv-store/v1/kv/"]  [KeyNotFound, PatchConflict]
            HeadValue    head_value    Read      [HEAD "/kv-store/v1/kv/{key}/"]                             [KeyNotFound, PreconditionFailed]
            DeleteValue  delete_value  Write     [DELETE "/kv-store/v1/kv/{key}/"]                           [KeyNotFound]
            DeleteRange  delete_range  Write     [DELETE "/kv-store/v1/kv/"]                                 [KeyNotFound]
            ReadRange    read_range    Read      [GET "/kv-store/v1/kv/"]                                    []
            HeadRange    head_range    Read      [HEAD "/kv-store/v1/kv/"]                                   []
            Batch        batch         Write     [POST "/kv-store/v1/kv/batch/"]                             [PatchConflict]
            Restore      restore       Write     [POST "/kv-store/v1/restore/"]                              []
            ReadMany     read_many     Read      [POST "/kv-store/v1/read/"]                                 []
            Backup       backup        Unshed    [GET "/kv-store/v1/backup/", HEAD "/kv-store/v1/backup/"]   [BadQuery, TooManyBackups, Unavailable, NotSupported, NoSpace]
            SnapshotArchive snapshot_archive Unshed [POST "/kv-store/v1/archive/snapshot/"]                  [BadQuery, NotSupported]
            Changes      changes       Unshed    [GET "/kv-store/v1/changes/", HEAD "/kv-store/v1/changes/"] [BadQuery, ChangesPurged, NotSupported, Unavailable]
            Health       health        Probe     [GET "/kv-store/v1/health/", HEAD "/kv-store/v1/health/"]   [BadQuery]
            ReadMembers  read_members  Unshed    [GET "/kv-store/v1/cluster/members/", HEAD "/kv-store/v1/cluster/members/"] [BadQuery, NotSupported]
            AddMember    add_member    Unshed    [POST "/kv-store/v1/cluster/members/"]                      [BadQuery, BadJson, BadBody, MediaType, MembershipConflict, NotSupported, Unavailable]
            RemoveMember remove_member Unshed    [DELETE "/kv-store/v1/cluster/members/{id}/"]               [BadQuery, MembershipConflict, NotSupported, Unavailable]
            MoveLead     move_lead     Unshed    [POST "/kv-store/v1/cluster/leader/"]                       [BadQuery, BadJson, BadBody, MediaType, MembershipConflict, NotSupported, Unavailable]
            ReadTokens   read_tokens   Unshed    [GET "/kv-store/v1/tokens/", HEAD "/kv-store/v1/tokens/"]   [BadQuery, TokenConflict, Unavailable]
            CreateToken  create_token  Unshed    [POST "/kv-store/v1/tokens/"]                               [BadQuery, BadJson, BadBody, MediaType, TokenConflict, Unavailable]
            RevokeToken  revoke_token  Unshed    [DELETE "/kv-store/v1/tokens/{name}/"]                      [BadQuery, TokenConflict, TokenNotFound, Unavailable]
            ReadAccess   read_access   Unshed    [GET "/kv-store/v1/access/", HEAD "/kv-store/v1/access/"]   [BadQuery, Unavailable]
            CreateLink   create_link   Unshed    [POST "/kv-store/v1/links/"]                                [BadQuery, BadJson, BadBody, MediaType]
            Leads        leads         Probe     [GET "/kv-store/v1/health/leader/", HEAD "/kv-store/v1/health/leader/"] []
            Livez        livez         Probe     [GET "/livez", HEAD "/livez"]                               []
            Readyz       readyz        Probe     [GET "/readyz", HEAD "/readyz"]                             []
            Metrics      metrics       Unshed    [GET "/metrics", HEAD "/metrics"]                           []
            Schema       schema        Document  [GET "/kv-store/schema/", HEAD "/kv-store/schema/"]         [BadQuery]
            Admin        admin         Document  [GET "/kv-store/admin/", HEAD "/kv-store/admin/"]           [BadQuery, PreconditionFailed]
            Docs         docs          Document  [GET "/kv-store/docs/", HEAD "/kv-store/docs/"]             [BadQuery, PreconditionFailed]
            Redoc        redoc         Document  [GET "/kv-store/redoc/", HEAD "/kv-store/redoc/"]           [BadQuery, PreconditionFailed]
            Asset        asset         Document  [GET "/kv-store/assets/{file}", HEAD "/kv-store/assets/{file}"]  [BadQuery, PreconditionFailed, UnknownPath]
            Index        index         Document  [GET "/", HEAD "/"]                                         []
        }
    };
}
pub(crate) use with_operations;

macro_rules! define {
    ($($operation:ident $name:ident $class:ident [$($method:ident $path:literal),+] [$($problem:ident),*])+) => {
        /// What a request does.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Operation {
            $($operation,)+
            /// No such path or method.
            Unknown,
        }

        impl Operation {
            /// All of them; `operation as usize` is the place.
            pub(crate) const ALL: &[Self] = &[$(Self::$operation,)+ Self::Unknown];

            /// The operation's name in metrics and logs.
            pub(crate) const fn name(self) -> &'static str {
                match self {
                    $(Self::$operation => stringify!($name),)+
                    Self::Unknown => "unknown",
                }
            }

            const fn class(self) -> OperationClass {
                match self {
                    $(Self::$operation => OperationClass::$class,)+
                    Self::Unknown => OperationClass::Unshed,
                }
            }

            /// The problems that it has beside those of its class.
            pub(crate) const fn own_problems(self) -> &'static [Kind] {
                match self {
                    $(Self::$operation => &[$(Kind::$problem),*],)+
                    Self::Unknown => &[],
                }
            }
        }

        /// The route table, whole.
        pub(crate) static ROUTES: &[Route] =
            &[$($(Route { method: Method::$method, path: $path, operation: Operation::$operation }),+),+];
    };
}
with_operations!(define);

impl Operation {
    /// Whether it can change data, so that a 5xx must say what became of it.
    pub(crate) const fn is_write(self) -> bool {
        matches!(self.class(), OperationClass::Write)
    }

    /// Whether it is what supervisors and load balancers ask.
    pub(crate) const fn is_probe(self) -> bool {
        matches!(self.class(), OperationClass::Probe)
    }

    /// Whether it answers without a token.
    pub(crate) const fn is_public(self) -> bool {
        matches!(self.class(), OperationClass::Probe | OperationClass::Document)
    }

    /// Whether it is refused when too many requests are under way.
    pub(crate) const fn can_be_shed(self) -> bool {
        matches!(self.class(), OperationClass::Read | OperationClass::Write)
    }

    /// Whether pages of other origins may not even send it: it changes something, or costs much.
    pub(crate) fn needs_origin_check(self, method: &Method) -> bool {
        !method.is_safe() || self == Self::Backup
    }
}
