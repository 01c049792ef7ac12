// Package server implements a node's gRPC API. It serves reads from the replicated state and turns
// changes into commands. It makes all nondeterministic decisions: IDs, the time, placement and
// passwords. Package fsm then validates each command again, and that check is authoritative.
//
// The package reaches Raft, gossip, drivers and actors only through the small interfaces in Config.
// It authenticates every request against the cluster's users, and forwards changes to the leader.
package server

import (
	"context"
	"crypto/x509"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server/internal/password"
)

// State gives access to the replicated state on this node.
type State interface {
	// Apply commits the command. An error means that the command was not committed or that its
	// outcome is unknown (cairn.ErrUnavailable, ErrUnknownOutcome, ErrTimeout, ErrUpgrade). A
	// rejection by the state machine is in the result.
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
	// ReadView does a linearizable read: the view includes everything committed before the call.
	ReadView(ctx context.Context) (*fsm.View, error)
	// View returns the node's local state, which may be stale.
	View() *fsm.View
	// Machine returns the state machine, for dry runs, subscriptions and divergence checks.
	Machine() *fsm.Machine
}

// Leadership identifies the Raft leader and connects to it.
type Leadership interface {
	// Leader returns the leader's node ID and address, or empty strings if no leader is known.
	Leader() (cairn.NodeID, string)
	// AwaitLeader is like Leader, but waits for an election to finish. It returns
	// cairn.ErrUnavailable if no leader is elected in time.
	AwaitLeader(ctx context.Context) (cairn.NodeID, string, error)
	IsLeader() bool
	// Conn returns a shared connection to a peer. The caller must not close it.
	Conn(ctx context.Context, node cairn.NodeID) (*grpc.ClientConn, error)
	// TransferLeadership transfers leadership to node, or to any other node if node is "", and
	// waits for the transfer.
	TransferLeadership(ctx context.Context, node cairn.NodeID) error
}

// Membership reads and changes the Raft configuration.
type Membership interface {
	Status() Status
	// RemoveMember removes the node from Raft and commits fsm.RemoveNode. It is idempotent.
	RemoveMember(ctx context.Context, meta fsm.Meta, node cairn.NodeID, force bool) error
}

// Authority is the cluster's certificate authority. Its methods run only on the leader. A retry
// with the same idempotency token returns the same result.
type Authority interface {
	// IssueUser signs the CSR, commits the user with the certificate's serial number and expiry,
	// and returns the certificate as PEM.
	IssueUser(ctx context.Context, meta fsm.Meta, name string, role cairn.UserRole, project cairn.ProjectID,
		csrDER []byte, ttl time.Duration) (certificate []byte, err error)
	// CreateToken creates and commits a join token for a new node with the given name.
	CreateToken(ctx context.Context, meta fsm.Meta, name string, ttl time.Duration) (token string, node cairn.NodeID, err error)
	// RejoinToken is like CreateToken for an existing member that has lost its data directory.
	RejoinToken(ctx context.Context, meta fsm.Meta, name string, ttl time.Duration) (token string, node cairn.NodeID, err error)
	// Authorities returns the CA certificates with which clients verify nodes: the current CA and,
	// during a rotation, its replacement.
	Authorities() []*x509.Certificate
	// ReplaceAuthority starts a CA rotation, and FinishAuthority completes it.
	ReplaceAuthority(ctx context.Context, meta fsm.Meta) error
	FinishAuthority(ctx context.Context, meta fsm.Meta, force bool) error
	// SignAgain re-signs a user's certificate with the newest CA and returns it as PEM.
	SignAgain(ctx context.Context, meta fsm.Meta, user string, certificate *x509.Certificate) ([]byte, error)
}

// Status is one node's view of the Raft cluster.
type Status struct {
	Leader  cairn.NodeID // empty if no leader is known
	Term    uint64
	Members []Member
	// MissingVoters is the number of nodes that should vote, but do not yet.
	MissingVoters int
}

// Member is a node in the Raft configuration.
type Member struct {
	Node    cairn.NodeID
	Address string
	Voter   bool
	Answers bool // whether the member responds to the local node, as far as is known
	// ClockOffset is the member's clock minus the leader's. LastIndex is the newest log index that
	// the member is known to have. Version is the member's program version. Only the leader knows
	// these three.
	ClockOffset time.Duration
	LastIndex   uint64
	Version     string
}

// ActorStatus is the state of a replica's reconcile loop (its actor), as reported by the replica's
// node. The zero value describes an idle loop.
type ActorStatus struct {
	Queued    bool
	Since     time.Time // start of the current reconcile run; zero if none is running
	Step      string    // step of the current reconcile run, or of the last failed one
	Attempts  int       // number of consecutive failed reconcile runs
	LastError string
	Next      time.Time // time of the next scheduled reconcile run; zero if none is scheduled
}

// Replication reports the progress of standbys. At an operator's request, it also runs failovers
// and failover tests (drills).
type Replication interface {
	// SyncStates queries a node for the replication progress of its standbys. It omits replicas
	// that the node does not know.
	SyncStates(ctx context.Context, node cairn.NodeID, ids []cairn.ReplicaID) ([]SyncState, error)
	// Waits explains why a share has not failed over yet, although its active replica's node is
	// down. It returns "" if no reason is known.
	Waits(share cairn.ShareID) string
	// Force fails the share over to the replica. It returns the time span of writes that the new
	// active replica lacks.
	Force(ctx context.Context, meta fsm.Meta, share cairn.ShareID, replica cairn.ReplicaID) (time.Duration, error)
	// Drill asks a node to test a failover on a clone of one of its standbys.
	Drill(ctx context.Context, node cairn.NodeID, standby cairn.ReplicaID) (Drill, error)
}

// SyncState is the replication progress of a standby.
type SyncState struct {
	Replica         cairn.ReplicaID
	Lag             time.Duration // time since the standby last matched the active replica; negative if never
	Behind          int64         // estimated number of bytes not yet replicated
	Received, Total int64         // bytes of the transfer in progress
	// Pause estimates how long a planned promotion would block clients. It is 0 if unknown.
	Pause    time.Duration
	Error    string
	LeftOut  string // describes files that cannot be replicated to the standby; empty if none
	Obstacle string // why the standby could not take over now; empty if no reason is known
	// Latency and IsCatchingUp describe a mirror of a synchronous volume. Its Received and Total
	// count the bytes that it compares.
	Latency      time.Duration
	IsCatchingUp bool
	Remaining    time.Duration // until the mirror has caught up; 0 if unknown
	IsQueued     bool          // whether it waits for other volumes
}

// Config holds the dependencies of a Server. All fields are required unless noted otherwise.
type Config struct {
	Self       cairn.NodeID
	IsWitness  bool // limits the server to status calls from its own machine
	State      State
	Leadership Leadership
	Membership Membership
	Authority  Authority
	// Explain queries a node for the status of a replica's reconcile loop. It returns an error if
	// the node does not respond.
	Explain func(ctx context.Context, node cairn.NodeID, replica cairn.ReplicaID) (ActorStatus, error)
	// Replication provides the leader's view of standbys, and forced failovers.
	Replication Replication
	// ConfirmSurvivors fails unless the nodes of the replicas confirm their data. It may be nil if no
	// share has several replicas.
	ConfirmSurvivors func(context.Context, *fsm.View, []fsm.Survivor) error
	// CanVerify is set if the nodes compare and scrub replicas. Removals and retypes then wait for that.
	CanVerify bool
	// ListClients queries a node for its connected clients. May be nil.
	ListClients func(context.Context, cairn.NodeID) ([]*peerv1.Client, error)
	// MirrorStates queries a node for the mirrors of its primaries. May be nil.
	MirrorStates func(ctx context.Context, node cairn.NodeID, primaries []cairn.ReplicaID) ([]*peerv1.MirrorState, error)
	Storage
	Proof
	// NewVolumeKey generates and wraps a key. If it is nil, nothing can be encrypted.
	NewVolumeKey func(context.Context) (cairn.VolumeKey, error)
	// RotateKey replaces the wrapping key. May be nil.
	RotateKey func(context.Context, fsm.Meta) error
	// Neutron completes the subnets that name a Neutron network. May be nil.
	Neutron Neutron
	// Settings connects the cluster's settings to the nodes. If it is nil, they cannot be changed.
	Settings Settings
	// Limiter limits calls through Invoke and InvokeStream. May be nil.
	Limiter Limiter
	// TestAlert sends a test message. May be nil.
	TestAlert func(context.Context, *cairn.Alert) error
	// CheckUnlock makes a node run its unlock command. If it is nil, the cluster cannot be locked.
	CheckUnlock func(context.Context, cairn.NodeID, *peerv1.CheckUnlockRequest) (*peerv1.CheckUnlockResponse, error)
	// ControlRestart calls a node's RestartService. If it is nil, no node can be restarted.
	ControlRestart func(context.Context, cairn.NodeID, *peerv1.ControlRestartRequest) (*peerv1.ControlRestartResponse, error)
	// LastKnown returns the newest state that the node can derive without a leader. May be nil.
	LastKnown func() (*fsm.View, Status, error)
	// Interceptors wrap every unary call, outside the server's own interceptors. May be nil.
	Interceptors []grpc.UnaryServerInterceptor
	// Audit receives an entry for every change and every denied call. It must not block. May be
	// nil.
	Audit func(audit.Entry)
	// Trace starts tracing a change, identified by its idempotency token. The server passes the
	// call's result to the returned end function. Trace may be nil.
	Trace    func(ctx context.Context, token, call string, forwarded bool) (within context.Context, end func(error))
	Now      func() time.Time      // defaults to time.Now
	Logger   *slog.Logger          // defaults to a logger that discards everything
	Registry prometheus.Registerer // defaults to a private registry
}

// Proof holds the keys and functions with which the server issues passwords, attachment secrets and
// login links.
type Proof struct {
	// PasswordKey returns the key from which the passwords of access rules are derived. It is the
	// same on all nodes. AttachmentKey is the key for attachment secrets, and never changes.
	PasswordKey   func() []byte
	AttachmentKey []byte
	// Login creates a console login link for the user, bound to the certificate with the given
	// serial number.
	Login func(user, serial string) (url string, ends time.Time, err error)
}

// Storage holds the functions that query and change the pools of any node.
type Storage struct {
	// PoolFree returns a pool's free bytes from the leader's telemetry, or -1 if unknown.
	PoolFree func(cairn.PoolID) int64
	// ReplacePool asks a pool's node to create an empty pool on a new disk. If the dry parameter is
	// true, it only checks that the node can do so.
	ReplacePool func(ctx context.Context, pool cairn.PoolID, dry bool) error
	// AddPool and RemovePool ask a node to change its pools.
	AddPool    func(context.Context, cairn.NodeID, *peerv1.AddStorageRequest) (*peerv1.AddStorageResponse, error)
	RemovePool func(context.Context, cairn.NodeID, *peerv1.RemoveStorageRequest) (*peerv1.RemoveStorageResponse, error)
	// SurveyPool asks a pool's node to list the pool's unmanaged objects.
	SurveyPool func(context.Context, *peerv1.SurveyStorageRequest) (*peerv1.SurveyStorageResponse, error)
	// ReadUsage queries a node for the bytes used by replicas and snapshots in its pools.
	ReadUsage func(context.Context, cairn.NodeID, *peerv1.ReadUsageRequest) (*peerv1.ReadUsageResponse, error)
	// ReadHistory queries a node for the time series that it recorded over the last day.
	ReadHistory func(context.Context, cairn.NodeID, *peerv1.ReadHistoryRequest) (*peerv1.ReadHistoryResponse, error)
	// ReadActivity queries a node for the current I/O and usage of its shares.
	ReadActivity func(context.Context, cairn.NodeID, *peerv1.ReadActivityRequest) (*peerv1.ReadActivityResponse, error)
	// QueryOpenFiles lists or closes the open files of a share on a node.
	QueryOpenFiles func(context.Context, cairn.NodeID, *peerv1.QueryOpenFilesRequest) (*peerv1.QueryOpenFilesResponse, error)
	// Files reads the files of snapshots.
	Files SnapshotFiles
	// Copier writes files into shares.
	Copier FileCopier
	// Backups manages the backups in repositories outside the cluster.
	Backups Backups
	// MemberRepository names the repository in which members manage their own backups, or is "".
	MemberRepository string
}

// Server implements the API. Create one with New; the zero value is not usable.
type Server struct {
	cfg                            Config
	timeouts                       timeouts
	passwords                      *password.Checker
	downloads, backupReads, copies downloadSlots
	// addingRepository and restartingNode are locks that a request can stop waiting for.
	addingRepository, restartingNode chan struct{}
	// stopping is closed by EndEventStreams.
	stopping chan struct{}

	endpoints   endpoints
	unaryChain  []grpc.UnaryServerInterceptor
	streamChain []grpc.StreamServerInterceptor
}

// timeouts holds the server's timeouts and intervals. Tests shorten them.
type timeouts struct {
	request    time.Duration // default deadline of a request
	authCheck  time.Duration // timeout of the linearizable read that verifies an unknown caller
	slowCall   time.Duration // calls that take longer are logged
	slowReader time.Duration // time that a client has to accept one message of an event stream
	keepalive  time.Duration // interval between keepalives of a stream
	stall      time.Duration // time after which a download ends if its client, node or disk makes no progress
}

// New returns a server that is ready to be registered with a gRPC server.
func New(cfg Config) *Server {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Audit == nil {
		cfg.Audit = func(audit.Entry) {}
	}
	if cfg.Registry == nil {
		cfg.Registry = prometheus.NewRegistry()
	}
	if cfg.Limiter == nil {
		cfg.Limiter = unlimited{}
	}
	s := &Server{cfg: cfg, endpoints: endpoints{}, addingRepository: make(chan struct{}, 1), passwords: password.NewChecker(cfg.Now), timeouts: timeouts{
		request: 30 * time.Second, authCheck: 5 * time.Second, slowCall: time.Second, slowReader: 10 * time.Second, keepalive: 5 * time.Second,
		stall: time.Minute,
	}}
	s.stopping, s.restartingNode = make(chan struct{}), make(chan struct{}, 1)
	s.buildInterceptorChains()
	s.registerServices(s.endpoints)
	return s
}

// Register adds all API services, the health service and reflection to g. The caller must have
// created g with Options.
func (s *Server) Register(g *grpc.Server) {
	s.registerServices(g)
	reflection.Register(g)
}

func (s *Server) registerServices(g grpc.ServiceRegistrar) {
	backups := &backupService{Server: s, memberListings: make(chan struct{}, maxMemberListings)}
	pb.RegisterShareServiceServer(g, &shareService{Server: s, backups: backups})
	pb.RegisterVolumeServiceServer(g, &volumeService{Server: s})
	pb.RegisterReplicaServiceServer(g, &replicaService{Server: s})
	pb.RegisterSnapshotServiceServer(g, &snapshotService{Server: s})
	pb.RegisterGroupServiceServer(g, &groupService{Server: s})
	pb.RegisterGroupTypeServiceServer(g, &groupTypeService{Server: s})
	pb.RegisterSettingServiceServer(g, &settingService{Server: s})
	pb.RegisterNetworkServiceServer(g, &networkService{Server: s})
	pb.RegisterSecurityServiceServiceServer(g, &securityService{Server: s})
	pb.RegisterShareServerServiceServer(g, &shareServerService{Server: s})
	pb.RegisterBackupServiceServer(g, backups)
	pb.RegisterAccessServiceServer(g, &accessService{Server: s})
	pb.RegisterAlertServiceServer(g, &alertService{Server: s})
	pb.RegisterAnnotationServiceServer(g, &annotationService{Server: s})
	pb.RegisterTaskServiceServer(g, &taskService{Server: s})
	pb.RegisterTypeServiceServer(g, &typeService{Server: s})
	pb.RegisterQuotaServiceServer(g, &quotaService{Server: s})
	pb.RegisterEventServiceServer(g, &eventService{Server: s})
	pb.RegisterClusterServiceServer(g, &clusterService{Server: s})
	pb.RegisterNodeServiceServer(g, &nodeService{Server: s})
	pb.RegisterPoolServiceServer(g, &poolService{Server: s})
	pb.RegisterUserServiceServer(g, &userService{Server: s})
	pb.RegisterTokenServiceServer(g, &tokenService{Server: s})
	pb.RegisterRoleServiceServer(g, &roleService{Server: s})
	pb.RegisterAccountServiceServer(g, &accountService{Server: s})
	pb.RegisterProjectServiceServer(g, &projectService{Server: s})
	healthpb.RegisterHealthServer(g, &healthService{Server: s})
}

// nowNanos returns the current time in Unix nanoseconds, as commands store it.
func (s *Server) nowNanos() int64 { return s.cfg.Now().UnixNano() }
