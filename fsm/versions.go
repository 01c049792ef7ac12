package fsm

// CurrentVersion is the newest command version that this program understands.
const CurrentVersion uint32 = 11

// The command version that introduced each behaviour. A behaviour applies once every node supports
// its version. New commands are listed in Version; new fields have a `since` tag.
const (
	FirstVersion         = 2 // command version of the first release, whose nodes report no version when they join
	BundleVersion uint32 = 2 // several commands share a log entry

	CutVersion          uint32 = 3 // reports include the time at which a snapshot was taken
	LeadVersion         uint32 = 3 // the report of an active replica includes its epoch
	OverdueVersion      uint32 = 3 // StopTask.Overdue may be set
	RefusedRulesVersion uint32 = 3 // reports name the rejected rules
	MissingPoolVersion         = 3 // a share may fail over from a missing pool although the pool's node is up
	eventArgsVersion           = 3 // events store template arguments instead of a rendered message
	// Preserving diverged data and completing a revert need separate replica reports.
	preserveFirstVersion = 3
	levelVersion         = 3 // AllowAccess changes the level of a rule instead of failing
	replicasVersion      = 3 // shares of the default type can have standbys
	unservedVersion      = 3 // a replica preserves diverged data only if it served clients while active
	volumesVersion       = 3 // volumes are devices, not directories
	// pools must support live snapshots if replication needs them (Fit.liveSnapshotMismatch)
	writersVersion = 3

	FilesPathVersion = 4 // nodes serve the HTTP path /files/

	// Version 5 added SMB. A protocol has its version in cairn.Traits.

	journalVersion = 6 // nodes can read a Raft log that is stored with a journal

	// After RestoreState, snapshots that the active replica lacks are handled only once all
	// replicas have been compared. Also, a replica that is being removed cannot become the active
	// replica of an available share.
	recoveryVersion = 7

	// Requests that cannot work are rejected: a node's address as a service address, a move to a node
	// without a share server, and a CA rotation while a node is down.
	preconditionsVersion = 9
	typeSuccessorVersion = 9 // a restored share gets the type that has its deleted type's display name
	serverTasksVersion   = 9 // changes of share servers have task records
	addressRangesVersion = 9 // the cluster assigns service addresses from ranges, within a quota
	settingsVersion      = 9 // protocols and backup repositories can be set for all nodes

	fileServersVersion = 11 // a project can have a share server on the nodes' own network

	RegistrationsVersion = 11 // synchronous volumes store their SCSI persistent reservations

	ConnectionsVersion = 10 // nodes exchange the connections of their clients

	UnnamedTokenVersion = 9 // a join token may leave the node's name to the joining machine

	alertsVersion = 10 // alerts are stored, and users record the renewal of their certificates

	HealingVersion = 9 // shares store their desired number of replicas, and the cluster maintains it

	FailedPoolVersion    = 9 // a share may fail over from a pool whose disk has failed
	ServiceChecksVersion = 9 // nodes report the protocols and service addresses that they cannot serve
	NetworkFaultsVersion = 9 // nodes respond to probes, and their rows record network faults

	AddedPoolsVersion = 9 // pools record their storage, and commands add and remove them

	HistoryVersion = 9 // replicas report their histories in a recovery, and an operator can end it

	UnplacedVersion        = 9 // unplaced shares are rows of their own, not documents
	AllowIncompleteVersion = 9 // front ends ask for incomplete security services in their requests

	BuiltInTypesVersion            = 8 // a share that names a built-in type with failover stores that type
	ChosenLoginsVersion            = 8 // the salt of a login's secret may be its encrypted password
	ExpiryVersion                  = 8 // actors purge the recycle bin and cancel overdue tasks
	GroupTypesVersion              = 8 // groups may have a type, and a share can join a group when it is created
	MirrorsVersion                 = 8 // volumes may be replicated synchronously
	MonthsVersion                  = 8 // schedules accept the unit "mo"
	PrincipalVersion               = 8 // the leader accepts the caller's identity from a forwarding node
	RejectRevertVersion            = 8 // a revert fails if its pool lacks the space for it
	RevertToAnyVersion             = 8 // a revert may have any snapshot as its target
	SectorSizeVersion              = 8 // new volumes have a fixed sector size
	ShareNetworksVersion           = 8 // shares may be in a share network, and rules may name domain accounts
	SharedSnapshotsVersion         = 8 // snapshots on dir pools may share data with their replica
	TasksVersion                   = 8 // requests have task records, and ended tasks are retained
	TransferSecretsVersion  uint32 = 8 // AcceptShare.Secrets may carry passwords for the new project
	annotationsVersion             = 8 // rows have annotations and creators, and text limits count characters
	cancelAdoptionVersion          = 8 // a snapshot can be unmanaged while it is being adopted
	accountsVersion                = 8 // the names of deleted users are recorded
	checkedRevertVersion           = 8 // a revert starts with a dry run, called the check phase
	corruptVersion                 = 8 // a standby can be marked as corrupt
	foldedInitiatorsVersion        = 8 // initiator names are compared without case
	healthVersion                  = 8 // rows record when a health condition began
	rollbackVersion                = 8 // promotions are validated first, and rolled back if they fail
	smbNamesVersion                = 8 // an SMB share records when it got its name
	stuckDetachVersion             = 8 // a faulty volume can be deleted while it is being detached
	tenancyVersion                 = 8 // each project has its own logins, row limits and event retention
	unsupportedVersion             = 8 // a snapshot that can never be taken fails instead of being retried

	InheritedBackupsVersion = 9 // projects and types have backup schedules, and a share can opt out

	CloudTasksVersion      = 9 // tasks delete backups and notify Nova, and record the format of their share
	ImageCacheVersion      = 9 // volumes can be clones of cached images
	EvictionVersion        = 9 // only a lack of disk space purges the recycle bin early, with an event
	TaskFailuresVersion    = 9 // a permanent fault ends its task, and a volume fails over during its creation
	undoVersion            = 9 // the creation of a share, snapshot or replica can be cancelled
	machinesVersion        = 9 // events report the moves and the copies of a node
	formerMirrorVersion    = 9 // force can promote a former mirror until it has discarded its data
	VolumeUseVersion       = 9 // volumes can be reserved, read-only, incomplete, or pinned by their hosts
	ChecksumsVersion       = 9 // synchronous volumes have checksums
	VolumeSharesVersion    = 9 // file shares may be replicated synchronously
	replicationWaitVersion = 9 // a revert or reimage waits for the standbys, or warns

	ShareSettingsVersion = 11 // a share has a durability, and a level of usage that is reported
	largeGroupsVersion   = 11 // a small file system on a volume is laid out for MinFormattedSize

	OpenFilesVersion      = 11 // nodes list and close the open files of SMB shares
	DataSectorSizeVersion = 11 // a restore or an import can choose the sector size of its volume
	JoinedLoginsVersion   = 11 // an SMB login can have the password of a user
	failingStandbyVersion = 11 // a share enters the recycle bin although a standby has a fault
	jointAdmissionVersion = 11 // a new snapshot waits for all mirrors that one command admits

	lastingLinkFaultVersion = 11 // a node's registration retains its broken links
	PoolMountsVersion       = 11 // a pool records how its disk is mounted
)
