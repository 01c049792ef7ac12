package statebackup

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// located is a backup and the name of its repository.
type located struct {
	backup.Backup
	repository string
}

// PlanRefills chooses the newest backup for each share of a state that was saved at savedAt. backups
// has those of each repository. The lines describe the result for the operator. A share whose
// choice is doubtful gets no backup, and waits for the operator.
func PlanRefills(view *fsm.View, savedAt time.Time, backups map[string][]backup.Backup) (refills []fsm.Refill, lines []string) {
	newest, transferred, future := make(map[cairn.ShareID]located), make(map[cairn.ShareID]located), make(map[cairn.ShareID]located)
	known := newestKnownBackups(view)
	for _, repository := range slices.Sorted(maps.Keys(backups)) {
		for _, b := range backups[repository] {
			if !damagedSince(view, repository, b.ID).IsZero() {
				lines = append(lines, fmt.Sprintf("warning: %s: %s is damaged, and is left out", b.Of.Ref(), located{b, repository}.describe()))
				continue
			}
			// After a transfer, the rules of one project must not expose the data of the other.
			found := newest
			if s := view.Share(b.Of.ID); s != nil && s.Project != b.Of.Project {
				found = transferred
			}
			if isFuture(b) && view.Share(b.Of.ID) != nil {
				future[b.Of.ID] = located{b, repository}
			}
			if isPreferred(b, found[b.Of.ID].Backup) {
				found[b.Of.ID] = located{b, repository}
			}
		}
	}
	for _, s := range view.SharesToRefill() {
		b := newest[s.ID]
		delete(newest, s.ID)
		refill := newRefill(view, s, b)
		text := "gets " + b.describe()
		switch doubts := listDoubts(s, b, future[s.ID], known[shareKey{s.Project, backup.Backup{Of: *s}.ShareName()}]); {
		case b.ID == "":
			text = "HAS NO BACKUP, and will not be served"
		case len(doubts) > 0: // Clients would take the result for the current data, and may copy it over theirs.
			refill.Backup = ""
			text = fmt.Sprintf("WILL NOT BE SERVED until you choose a backup, such as %s; WARNING: %s", b.describe(), strings.Join(doubts, "; "))
		}
		if refill.Size > s.Size {
			text += "; it grows to " + cairn.FormatSize(refill.Size)
		}
		refills = append(refills, refill)
		if other := transferred[s.ID]; other.ID != "" && !other.At.Before(b.At) {
			text += fmt.Sprintf("; it was transferred, and afterwards project %s can restore its %s", other.Of.Project, other.describe())
		}
		lines = append(lines, fmt.Sprintf("%s in project %s %s", s.Ref(), s.Project, text))
	}
	for s := range view.Shares("") {
		if s.Status != cairn.StatusAvailable && s.Status != cairn.StatusDeleting && !s.Deleted() && !s.IsCachedImage && !fsm.IsRefill(view.Task(s.ID)) {
			lines = append(lines, fmt.Sprintf("%s in project %s had the status %s, and is not restored", s.Ref(), s.Project, s.Status))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(newest)) {
		if b := newest[id]; !b.At.Before(savedAt.Truncate(time.Second)) {
			lines = append(lines, fmt.Sprintf("%s in project %s is not in the state; afterwards, you can restore its %s", b.Of.Ref(), b.Of.Project, b.describe()))
		}
	}
	return refills, lines
}

// listDoubts returns the reasons why b may not have the newest saved data of a share. future is its
// backup with a date in the future, and known the newest one that the state expects.
func listDoubts(s *cairn.Share, b, future located, known cairn.KnownBackup) (doubts []string) {
	if b.IsEmpty {
		doubts = append(doubts, "THAT BACKUP IS EMPTY, and all that was written after it is lost")
	}
	if b.Of.IsEncrypted() && !s.IsEncrypted() {
		doubts = append(doubts, "it was encrypted after this state was saved, so restore that backup under another name, with an encrypted type")
	}
	if b.Omitted != "" {
		doubts = append(doubts, "that backup is incomplete: "+b.Omitted)
	}
	if isFuture(b.Backup) {
		doubts = append(doubts, "that date is in the future, so another backup may be newer")
	} else if future.ID != "" {
		doubts = append(doubts, fmt.Sprintf("its %s is dated in the future, but may be newer", future.describe()))
	}
	if known.At > b.At.UnixNano() && known.At > s.CreatedAt {
		doubts = append(doubts, fmt.Sprintf("its newer backup %s of %s is deleted, lost or damaged", known.ID, time.Unix(0, known.At).UTC().Format(time.RFC3339)))
	}
	return doubts
}

func isFuture(b backup.Backup) bool { return schedule.IsFuture(b.At.UnixNano(), time.Now()) }

// isPreferred ranks a backup of a clock that was ahead last, because it would displace all later ones.
func isPreferred(b, other backup.Backup) bool {
	if other.ID != "" && isFuture(b) != isFuture(other) {
		return isFuture(other)
	}
	return !b.At.Before(other.At)
}

type shareKey struct {
	project cairn.ProjectID
	name    string
}

// newestKnownBackups returns the newest backup of each share that the state expects in a repository.
func newestKnownBackups(view *fsm.View) map[shareKey]cairn.KnownBackup {
	newest := make(map[shareKey]cairn.KnownBackup)
	for row := range view.RepositoryStates() {
		for _, b := range row.Known {
			if key := (shareKey{b.Project, b.Share}); b.At > newest[key].At && !schedule.IsFuture(b.At, time.Now()) {
				newest[key] = b
			}
		}
	}
	return newest
}

// damagedSince returns when the repository of a damaged backup got its condition, or else the zero time.
func damagedSince(view *fsm.View, repository, id string) time.Time {
	for row := range view.RepositoryStates() {
		if row.Name == repository && (slices.Contains(row.Damaged, id) || row.BadSnapshot != "" && strings.HasPrefix(row.BadSnapshot, id)) {
			return time.Unix(0, row.DamagedAt)
		}
	}
	return time.Time{}
}

func (b located) describe() string {
	return fmt.Sprintf("backup %s of %s from %s", b.ID, b.At.UTC().Format(time.RFC3339), b.repository)
}

func newRefill(view *fsm.View, s *cairn.Share, b located) fsm.Refill {
	newID := func() string { return uuid.Must(uuid.NewV7()).String() }
	refill := fsm.Refill{Share: s.ID, Task: cairn.TaskID(newID()), Repository: b.repository, Backup: b.ID, Size: max(s.Size, b.Of.Size)}
	for range view.ReplicasOf(s.ID) {
		refill.Replicas = append(refill.Replicas, cairn.ReplicaID(newID()))
	}
	if s.IsOnVolume { // Its size cannot change during the restore.
		refill.Size = fsm.RestoreSizeOnVolume(refill.Size, b.Space, true)
	} else if !s.IsVolume() {
		refill.Fallback = fsm.PaddedRestoreSize(max(refill.Size, b.Space))
	}
	return refill
}
