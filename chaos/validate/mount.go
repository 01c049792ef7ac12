package validate

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn/chaos/model"
)

const shareSubject = "mirrored share"

// MirroredShare runs the checks that only a mirrored share must pass. No fault excuses a violation,
// because its clients rely only on what the server has acknowledged as stable.
func MirroredShare(h model.History, f model.Final) []Verdict {
	m := h.Mounts
	var replies, reads []Violation
	for _, message := range m.Errors {
		replies = append(replies, newViolation(shareSubject, "%s", message))
	}
	for _, r := range m.Reads {
		if r.Found != r.Acknowledged {
			reads = append(reads, newViolation(shareSubject, "%s at %s: has %q, and %q was acknowledged", r.Path, round(r.At), r.Found, r.Acknowledged))
		}
	}
	return []Verdict{
		{"files right", len(m.Reads), reads},
		{"no NFS errors", m.Calls, replies},
		{"one lock holder", len(m.Locks), checkLocksAreExclusive(m.Locks)},
		{"images equal", len(f.ShareMirrors), checkMirrorsEqual(shareSubject, f.ShareMirrors)},
	}
}

func checkLocksAreExclusive(locks []model.FileLock) (found []Violation) {
	var last model.FileLock // of the earlier locks, the one that ended last
	for _, l := range slices.SortedFunc(slices.Values(locks), func(a, b model.FileLock) int { return cmp.Compare(a.From, b.From) }) {
		if l.From < last.To {
			found = append(found, newViolation(shareSubject, "client %d got the lock at %s, which client %d had from %s to %s",
				l.Client, round(l.From), last.Client, round(last.From), round(last.To)))
		}
		if l.To > last.To {
			last = l
		}
	}
	return found
}
