package cairn

// VerifyDepth says how thoroughly a repository is verified.
type VerifyDepth uint32

// The depths of a verification. Each includes the earlier ones.
const (
	VerifyRoutine   VerifyDepth = iota // Checks the structure with cached metadata, after running backups.
	VerifyStructure                    // Checks the structure at once, and without a cache.
	VerifySuspect                      // Reads all data, unless the structure explains a failure.
	VerifyData                         // Reads all data.
)

// RepositoryState is what the nodes share about the maintenance of a backup repository. Times are
// Unix nanoseconds, or 0.
type RepositoryState struct {
	Name    string
	ID      string // The nodes' files can give one name to different repositories.
	Version uint64 // Counts the changes of this row.

	Owner    NodeID // Verifies the repository, and expires its backups.
	IsVacant bool   // True if the owner cannot open the repository.

	Rewriter NodeID   // The node that is removing files from the repository, or "".
	Rewrites uint64   // Grows whenever Rewriter changes.
	Hosts    []string // Host names of recent rewriters, which identify their locks.

	Requested, Completed uint64      // Count the requests for a verification.
	Urgent               uint64      // The number of the last request that was not routine.
	Depth                VerifyDepth // The greatest depth of the pending requests.

	CheckedAt int64  // The structure of all earlier backups has been checked since then.
	ReadAt    int64  // The data of all earlier backups has been read since then.
	PassAt    int64  // Becomes ReadAt when the last part of the data has been read.
	PartAt    int64  // When the owner last read a part.
	PartsRead uint32 // Counts the parts since PassAt.

	NeedsPrune bool
	PrunedAt   int64

	Doubt        string   // Describes damage whose extent is unknown.
	NeedsRepair  bool     // True if the index may name data that is lost.
	CorruptPacks []string // Packs that fail their checksum, and are still in use.
	BadSnapshot  string   // The start of the ID of a snapshot file that is corrupt.
	Damaged      []string // IDs of the backups that lack data.
	Damage       []string // Names those backups, in one line for each share.
	DamagedAt    int64

	Failure  string // Why the owner cannot do its work.
	FailedAt int64
}

// IsAssessed reports whether Damaged has all backups that the known damage affects.
func (r *RepositoryState) IsAssessed() bool { return r.Doubt == "" && !r.NeedsRepair }

// Findings returns one line for each problem with the repository's data.
func (r *RepositoryState) Findings() []string {
	if r.Doubt == "" {
		return r.Damage
	}
	return append([]string{r.Doubt}, r.Damage...)
}
