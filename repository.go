package cairn

import (
	"fmt"
	"slices"
	"strings"
)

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

	// Known has the newest backups that the repository must contain, oldest first. Restic itself cannot
	// tell a lost backup from a deleted one.
	Known []KnownBackup
}

// MaxKnownBackups limits RepositoryState.Known.
const MaxKnownBackups = 10000

// KnownBackup is a backup that the cluster has created, and has not deleted.
type KnownBackup struct {
	ID      string
	At      int64
	Share   string // The name of the share or volume, or "" for the cluster's state.
	Project ProjectID
	IsLost  bool // True if the last verification has not found it.
}

// CanPrune reports whether unused data may be removed. Restic refuses that while a backup lacks data,
// and a lost backup needs its data if it returns.
func (r *RepositoryState) CanPrune() bool {
	return r.IsAssessed() && len(r.Damaged) == 0 && !slices.ContainsFunc(r.Known, func(b KnownBackup) bool { return b.IsLost })
}

// IsAssessed reports whether Damaged has all backups that the known damage affects.
func (r *RepositoryState) IsAssessed() bool { return r.Doubt == "" && !r.NeedsRepair }

// Findings returns one line for each problem with the repository's data.
func (r *RepositoryState) Findings() []string {
	lines := slices.Concat(r.Damage, r.describeLoss())
	if r.Doubt == "" {
		return lines
	}
	return slices.Insert(lines, 0, r.Doubt)
}

// describeLoss returns one line for each share that has lost backups, so that each further share causes
// an alert. The last line has the rest.
func (r *RepositoryState) describeLoss() (lines []string) {
	const maxLines, maxNames = 20, 5
	var groups [][]KnownBackup
	for _, b := range slices.Backward(r.Known) {
		if !b.IsLost {
			continue
		}
		i := slices.IndexFunc(groups, func(g []KnownBackup) bool { return g[0].Share == b.Share && g[0].Project == b.Project })
		if i < 0 {
			if len(groups) < maxLines {
				groups = append(groups, nil)
			}
			i = len(groups) - 1
		}
		groups[i] = append(groups[i], b)
	}
	for _, group := range groups {
		var names []string
		for _, b := range group[:min(len(group), maxNames)] {
			if b.Share == "" {
				names = append(names, "state "+b.ID)
			} else {
				names = append(names, fmt.Sprintf("%s@%s in project %s", b.Share, b.ID, b.Project))
			}
		}
		text := strings.Join(names, ", ")
		if len(group) > maxNames {
			text += fmt.Sprintf(" and %d more", len(group)-maxNames)
		}
		lines = append(lines, "it has lost "+text+"; return the files to snapshots/, or accept the loss when you verify the repository")
	}
	return lines
}
