package validate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
)

const volumeSubject = "synchronous volume"

// SynchronousVolume runs the checks that only a synchronous volume must pass.
func SynchronousVolume(h model.History, f model.Final) []Verdict {
	v := h.Volume
	var replies []Violation
	for _, message := range v.Errors {
		replies = append(replies, newViolation(volumeSubject, "%s", message))
	}
	return []Verdict{
		{"sectors right", len(v.IOs), checkSectors(v)},
		{"no I/O errors", len(v.IOs), replies},
		{"stays attached", len(v.Attachments), checkAttachments(v)},
		{"losses explained", len(v.Losses), checkLossesHaveCause(v.Losses, h.Faults)},
		{"mirrors equal", len(f.Mirrors), checkMirrorsEqual(volumeSubject, f.Mirrors)},
	}
}

// losses are the times at which the cluster announced that it had lost writes.
type losses []time.Duration

func (l losses) hasAnyBetween(from, to time.Duration) bool {
	return slices.ContainsFunc(l, func(at time.Duration) bool { return from-takeoverTolerance <= at && at <= to+takeoverTolerance })
}

// sectorWrite is a write's effect on one sector.
type sectorWrite struct {
	*model.IO
	version   uint64
	isFlushed bool
	flushedAt time.Duration
}

// sectorRead is a read's result for one sector.
type sectorRead struct {
	*model.IO
	version uint64
	// oldest and newest are the indexes of the writes that can explain the result. They differ only
	// for zeros.
	oldest, newest int
}

// sector is the history of one sector. Its first write stands for the zeros of a new volume.
type sector struct {
	losses losses
	writes []sectorWrite // in the order of their requests
	reads  []sectorRead  // in the order of their replies
}

// checkSectors checks every sector of every read against the history. It reports only the first
// wrong sector of a request, and only the first wrong read of a sector.
func checkSectors(v model.VolumeHistory) []Violation {
	sectors := splitBySector(v)
	reported := map[*model.IO]bool{}
	var found []Violation
	for _, number := range slices.Sorted(maps.Keys(sectors)) {
		s := sectors[number]
		for i, r := range s.reads {
			problem := s.explainRead(i)
			if problem == "" {
				continue
			}
			if !reported[r.IO] {
				found = append(found, newViolation(volumeSubject, "sector %d at %s: %s", number, round(r.Return), problem))
			}
			reported[r.IO] = true
			break
		}
	}
	return found
}

func splitBySector(v model.VolumeHistory) map[int64]*sector {
	ios := slices.SortedFunc(slices.Values(v.IOs), func(a, b model.IO) int { return cmp.Compare(a.Return, b.Return) })
	sectors := map[int64]*sector{}
	for i := range ios {
		io := &ios[i]
		write := sectorWrite{IO: io}
		if io.Kind == model.IOWrite && io.Outcome == model.Known {
			write.flushedAt, write.isFlushed = findFlush(io, ios[i:], v.Losses)
		}
		for n, version := range io.Versions {
			number := io.Sector + int64(n)
			if sectors[number] == nil {
				sectors[number] = &sector{losses: v.Losses, writes: []sectorWrite{{IO: &model.IO{Outcome: model.Known}, isFlushed: true}}}
			}
			if s := sectors[number]; io.Kind == model.IORead {
				s.reads = append(s.reads, sectorRead{IO: io, version: version})
			} else {
				write.version = version
				s.writes = append(s.writes, write)
			}
		}
	}
	return sectors
}

// findFlush returns when an acknowledged write became durable. A flush on any connection counts,
// unless the write may have been lost before it.
func findFlush(write *model.IO, later []model.IO, lost losses) (at time.Duration, ok bool) {
	if write.IsFUA {
		return write.Return, true
	}
	i := slices.IndexFunc(later, func(io model.IO) bool { return io.Kind == model.IOFlush && io.Call > write.Return })
	if i < 0 {
		return 0, false
	}
	return later[i].Return, !lost.hasAnyBetween(write.Call, later[i].Return)
}

// explainRead finds the writes whose data read i may have returned. If there is none, it returns
// the reason.
func (s *sector) explainRead(i int) (problem string) {
	r := &s.reads[i]
	r.newest = -1
	started, _ := slices.BinarySearchFunc(s.writes, r.Return, func(w sectorWrite, at time.Duration) int { return cmp.Compare(w.Call, at) })
	isOverwritten := false // whether a later write was flushed before the read
	for c := started - 1; c >= 0; c-- {
		w := s.writes[c]
		if w.version == r.version && (!isOverwritten || w.MayBeInTransit || r.newest < 0 && problem == "") {
			if why := s.ruleOut(c, i); why == "" {
				r.oldest, r.newest = c, max(r.newest, c)
			} else {
				problem = cmp.Or(problem, why)
			}
			if r.version != 0 {
				break
			}
		}
		isOverwritten = isOverwritten || w.isFlushed && w.flushedAt < r.Call
	}
	switch {
	case r.newest >= 0:
		return ""
	case problem == "":
		return "has data that no client has written there"
	}
	return fmt.Sprintf("has %s, but %s", describeVersion(r.version), problem)
}

// ruleOut returns why read i cannot have returned the data of write c, or "" if it can.
func (s *sector) ruleOut(c, i int) string {
	r, candidate := s.reads[i], s.writes[c]
	if candidate.MayBeInTransit {
		return ""
	}
	problem := ""
	for _, w := range s.writes[c+1:] {
		if w.Return >= r.Call {
			break
		}
		if w.isFlushed && w.flushedAt < r.Call {
			return fmt.Sprintf("%s was flushed at %s", describeVersion(w.version), round(w.flushedAt))
		}
		if w.Outcome == model.Known && !s.losses.hasAnyBetween(w.Call, r.Return) {
			problem = fmt.Sprintf("%s was acknowledged at %s, and no loss was announced", describeVersion(w.version), round(w.Return))
		}
	}
	if problem != "" {
		return problem
	}
	for _, earlier := range slices.Backward(s.reads[:i]) {
		if earlier.Return < candidate.Call {
			break
		}
		// The sector must neither go back, nor get a write that had ended without an effect.
		hasChanged := earlier.oldest > c || earlier.newest < c && earlier.Call > candidate.Return && !s.writes[earlier.newest].MayBeInTransit
		if hasChanged && earlier.Return < r.Call && !s.losses.hasAnyBetween(earlier.Call, r.Return) {
			return fmt.Sprintf("%s was read at %s, and no loss was announced", describeVersion(earlier.version), round(earlier.Return))
		}
	}
	return ""
}

func describeVersion(version uint64) string {
	if version == 0 {
		return "version 0 (zeros)"
	}
	return fmt.Sprintf("version %d", version)
}

func round(d time.Duration) time.Duration { return d.Round(time.Millisecond) }

// checkAttachments checks that the host got a new attachment only after an announced loss.
func checkAttachments(v model.VolumeHistory) []Violation {
	var found []Violation
	var current model.Attachment // the last response with the newest ID
	seen := map[string]bool{}
	for _, a := range slices.SortedFunc(slices.Values(v.Attachments), func(a, b model.Attachment) int { return cmp.Compare(a.Return, b.Return) }) {
		if len(seen) > 0 && !seen[a.ID] && !losses(v.Losses).hasAnyBetween(current.Call, a.Return) {
			found = append(found, newViolation(volumeSubject, "attachment %s ended between %s and %s, and no loss was announced", current.ID, round(current.Call), round(a.Return)))
		}
		if !seen[a.ID] || a.ID == current.ID {
			current, seen[a.ID] = a, true
		}
	}
	return found
}

// checkLossesHaveCause checks that writes are lost only after faults that can destroy the page
// cache of a node, and never because of a single node. Otherwise an announcement could excuse any
// bug.
func checkLossesHaveCause(lost losses, faults []model.Fault) []Violation {
	var found []Violation
	for _, at := range lost {
		targets, isCacheLost := map[string]bool{}, false
		for _, f := range faults {
			if f.From <= at {
				targets[f.Target] = true
				isCacheLost = isCacheLost || slices.Contains([]string{"power", "blackout", "pool-error", "full-pool"}, f.Kind)
			}
		}
		if !isCacheLost || len(targets) < 2 && !targets[model.WholeCluster] {
			found = append(found, newViolation(volumeSubject, "a loss was announced at %s, and the faults until then do not explain it", round(at)))
		}
	}
	return found
}

// checkMirrorsEqual checks that all replicas are in sync and have the same data.
func checkMirrorsEqual(subject string, mirrors []model.Mirror) []Violation {
	var found []Violation
	var first model.Mirror
	for _, m := range mirrors {
		switch {
		case m.State != "active" && m.State != "in_sync":
			found = append(found, newViolation(subject, "the replica on node %s is %s", m.Node, m.State))
		case first.Node == "":
			first = m
		case m.Sum != first.Sum:
			found = append(found, newViolation(subject, "differs between node %s (%s) and node %s (%s)", first.Node, first.Sum, m.Node, m.Sum))
		}
	}
	return found
}
