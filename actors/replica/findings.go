package replica

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

const (
	// checksumPollInterval is how often a node checks the state of its replicas' checksums.
	checksumPollInterval = 5 * time.Second
	// The pause between the reports of a replica that keeps finding damage doubles between these two.
	minFindingPause, maxFindingPause = time.Second, 10 * time.Minute
	// After findingBurst reports, a node sends one each second.
	findingBurst = 32
)

// findings collects what reads find on the local replicas. A batch has a bounded size.
type findings struct {
	added   chan struct{}
	changed chan struct{} // signaled when the result of encodeUnreported may have changed

	mu      sync.Mutex
	batches map[cairn.ReplicaID]*findingBatch
}

type findingBatch struct {
	report  *fsm.ReportChecksums // nil if there is nothing new
	sending *fsm.ReportChecksums // from takeDue until finish
	pause   time.Duration
	dueAt   time.Time
	hasLost bool // whether this or an earlier report has lost blocks
}

func newFindings() *findings {
	return &findings{added: make(chan struct{}, 1), changed: make(chan struct{}, 1), batches: make(map[cairn.ReplicaID]*findingBatch)}
}

func newDamage(snapshot cairn.SnapshotID, replica cairn.ReplicaID, now time.Time, ranges ...drivers.Range) cairn.Damage {
	d := cairn.Damage{Snapshot: snapshot, Replica: replica, Since: now.UnixNano(), At: now.UnixNano()}
	for _, r := range ranges {
		d.Blocks.Add(cairn.ByteRange{Offset: r.Start, Length: r.Len()})
	}
	return d
}

func (a *Actor) isDeletedSnapshot(id cairn.ReplicaID, snapshot cairn.SnapshotID) bool {
	instance := a.cfg.Viewer.View().Instance(snapshot, id)
	return !IsInternalSnapshot(snapshot) && (instance == nil || instance.Want != cairn.Present)
}

// recordFinding implements mirror.Config.Report.
func (a *Actor) recordFinding(id cairn.ReplicaID, f mirror.Finding) {
	// Users do not know a temporary snapshot. It was the live volume a moment ago.
	if a.cfg.Viewer.View().Snapshot(f.Snapshot) == nil {
		f.Snapshot = ""
	}
	report, damage := &fsm.ReportChecksums{Replica: id}, cairn.DamageList{newDamage(f.Snapshot, "", a.cfg.Now(), f.Range)}
	switch f.Outcome {
	case mirror.Repaired:
		report.RepairedBytes = f.Len()
	case mirror.Bypassed:
		report.BypassedBytes = f.Len()
	case mirror.Lost:
		report.Lost = damage
	case mirror.Unverified:
		report.Unverified = damage
	}
	a.addReport(report)
}

func (a *Actor) addReport(report *fsm.ReportChecksums) {
	if a.findings.add(report) {
		a.findings.wake()
	}
}

func (f *findings) wake() { signalOnce(f.added) }

func signalOnce(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default: // A signal is pending already.
	}
}

// add merges a report into its replica's batch, and reports whether that is due immediately.
func (f *findings) add(report *fsm.ReportChecksums) (isDue bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.addLocked(report)
}

func (f *findings) addLocked(report *fsm.ReportChecksums) (isDue bool) {
	defer signalOnce(f.changed)
	b := f.batches[report.Replica]
	if b == nil {
		b = new(findingBatch)
		f.batches[report.Replica] = b
	}
	if b.report == nil {
		b.report = &fsm.ReportChecksums{Replica: report.Replica}
	}
	b.report.RepairedBytes += report.RepairedBytes
	b.report.BypassedBytes += report.BypassedBytes
	b.report.HasNewSpares = b.report.HasNewSpares || report.HasNewSpares
	for _, d := range report.Lost {
		if b.report.Lost = b.report.Lost.With(d); !b.hasLost {
			b.hasLost, b.dueAt = true, time.Time{}
		}
	}
	for _, d := range report.Unverified {
		b.report.Unverified = b.report.Unverified.With(d)
	}
	return b.dueAt.IsZero()
}

// takeDue returns the reports to send, and forgets the replicas that have been quiet for long.
func (f *findings) takeDue(now time.Time) (due []*fsm.ReportChecksums) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(f.batches)) {
		switch b := f.batches[id]; {
		case b.report != nil && !b.dueAt.After(now):
			b.pause = min(max(2*b.pause, minFindingPause), maxFindingPause)
			due, b.sending, b.report, b.dueAt = append(due, b.report), b.report, nil, now.Add(b.pause)
		case now.Sub(b.dueAt) > maxFindingPause:
			delete(f.batches, id)
		}
	}
	return due
}

// finish ends the sending of a report from takeDue. One that has failed is sent again later.
func (f *findings) finish(report *fsm.ReportChecksums, hasFailed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.batches[report.Replica].sending = nil; hasFailed {
		f.addLocked(report)
	}
	signalOnce(f.changed)
}

// reportFindings proposes the findings and the states of the checksums until ctx is done.
func (a *Actor) reportFindings(ctx context.Context) {
	defer a.retainFindings()()
	limiter := rate.NewLimiter(1, findingBurst)
	for ctx.Err() == nil {
		a.pollChecksums()
		for _, due := range a.findings.takeDue(time.Now()) {
			report := *due // encodeUnreported may read the original.
			report.Node, report.IsComputing = a.cfg.Node, a.findMirrorVolume(report.Replica).isComputingSums()
			err := limiter.Wait(ctx)
			if err == nil {
				// A rejection means that the replica is gone.
				_, _, err = mirrorCluster{Actor: a}.proposeAndRead(ctx, &report)
			}
			if err != nil {
				a.cfg.Logger.Info("mirror: cannot report on the checksums now; retrying", "replica", report.Replica, "error", err)
			}
			a.findings.finish(due, err != nil)
		}
		select {
		case <-a.findings.added:
		case <-time.After(checksumPollInterval):
		case <-ctx.Done():
		}
	}
}

// pollChecksums adds a report for each replica whose checksums are not in the recorded state.
func (a *Actor) pollChecksums() {
	view := a.cfg.Viewer.View()
	a.mu.Lock()
	volumes := maps.Clone(a.mirrors)
	a.mu.Unlock()
	for id, v := range volumes {
		row := view.Replica(id)
		if row == nil || view.MirrorSet(row.Share) == nil || view.CommandVersion() < fsm.ChecksumsVersion {
			continue
		}
		// A mirror that catches up is reported as that.
		set := view.MirrorSet(row.Share)
		isRecorded := set.Scrub.IsComputingKnown && v.isComputingSums() == slices.Contains(set.Scrub.Computing, id)
		if slices.Contains(set.Members, id) && !isRecorded {
			a.findings.add(&fsm.ReportChecksums{Replica: id})
		}
		if isFailing := v.Checksums().Err != nil; v.hasFailingSums.Swap(isFailing) != isFailing {
			v.wake()
		}
	}
}

// isComputingSums returns false for a nil volume.
func (v *mirrorVolume) isComputingSums() bool {
	if v == nil {
		return false
	}
	status := v.Checksums()
	return !status.IsEnabled || status.Uncertain > 0
}
