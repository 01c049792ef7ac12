package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/volume"
	"github.com/cairn-storage/cairn/schedule"
)

const (
	// scrubReportInterval is how often a scrub records its position, and so how much work a restart
	// or failover repeats. An idle Scrubber checks the schedule as often.
	scrubReportInterval = time.Minute
	// firstScrubReport replaces that interval while the task does not show that it is comparing.
	firstScrubReport = 2 * time.Second
	// repairReportInterval replaces it after a repair, because a failover loses unreported counts.
	repairReportInterval = 5 * time.Second
	// A scrub that cannot continue is retried after a pause between these two.
	minScrubPause, maxScrubPause = time.Second, time.Minute
	// After maxSnapshotFailures in a row, which take over a minute, a snapshot counts as damaged.
	maxSnapshotFailures = 7
	// Damage that a read finds starts a scrub after the delay, but not within the cooldown of another.
	damageScrubDelay, damageScrubCooldown = time.Minute, 6 * time.Hour
)

// Scrubber scrubs the synchronous volumes whose primary is on this node, one at a time.
type Scrubber struct {
	Actor *Actor
	// Schedule is nil if scrubs run only on request.
	Schedule *schedule.When
	NewID    func() string
	// Subscribe is fsm.Machine.Subscribe.
	Subscribe func(func([]fsm.Change)) (cancel func())
	// Observe receives an error for each volume whose scrub is or will be overdue, and nil for the others.
	Observe func(cairn.ShareID, error)
	// Stored estimates the bytes of a local replica and its snapshots. It may be nil.
	Stored func(*fsm.View, *cairn.Replica) int64
	// Limit is the operator's limit of Config.PaceScrub in bytes per second, or 0.
	Limit int64

	changed chan struct{}
	runs    map[cairn.ShareID]*scrubRun
}

// scrubRun is the part of a scrub that is not in the replicated state.
type scrubRun struct {
	task     cairn.TaskID
	progress cairn.ScrubProgress // may be ahead of the last report
	pause    time.Duration
	retryAt  time.Time
	failures int // consecutive steps in which a replica could not read the snapshot
}

// scrubJob is a volume whose scrub is running or due.
type scrubJob struct {
	share *cairn.Share
	state *cairn.ScrubState
	task  *cairn.Task // nil until the scrub has started
}

// rank puts the requests of users first, and scrubs that have not started last.
func (j *scrubJob) rank() int {
	switch {
	case j.task == nil:
		return 2
	case j.task.Planned:
		return 1
	}
	return 0
}

func (j *scrubJob) isBefore(other *scrubJob) bool {
	if other == nil {
		return true
	}
	return cmp.Or(cmp.Compare(j.rank(), other.rank()), cmp.Compare(lastScrubActivity(j.state), lastScrubActivity(other.state))) < 0
}

// lastScrubActivity includes a cancelled scrub, which would otherwise start again immediately.
func lastScrubActivity(s *cairn.ScrubState) int64 {
	return max(s.Since, s.Last.EndedAt, s.Current.StartedAt)
}

// isDue reports whether a scrub should start, by the schedule or because of damage.
func (s *Scrubber) isDue(state *cairn.ScrubState, now time.Time) bool {
	if s.Schedule == nil {
		return false
	}
	// After a rebuild, only a scrub can tell whether the damage that a full list omits is gone too.
	isRemoved := func(d cairn.Damage) bool {
		return d.Replica != "" && s.Actor.cfg.Viewer.View().Replica(d.Replica) == nil
	}
	if len(state.Damage) >= cairn.MaxDamageEntries && state.Current.Task == "" && slices.ContainsFunc(state.Damage, isRemoved) {
		return true
	}
	afterDamage := max(state.DamagedAt+int64(damageScrubDelay), max(state.Last.EndedAt, state.Current.StartedAt)+int64(damageScrubCooldown))
	return state.HasUnscrubbedDamage() && now.UnixNano() >= afterDamage || !s.Schedule.NextDue(lastScrubActivity(state), now).After(now)
}

// Run also reports the damage that reads find. It returns when ctx is done.
func (s *Scrubber) Run(ctx context.Context) {
	s.changed, s.runs = make(chan struct{}, 1), make(map[cairn.ShareID]*scrubRun)
	defer s.Subscribe(s.noteChanges)()
	var reporter sync.WaitGroup
	defer reporter.Wait()
	reporter.Go(func() { s.Actor.reportFindings(ctx) })
	for ctx.Err() == nil {
		job, wait := s.chooseJob()
		if job != nil {
			s.runJob(ctx, job)
			continue
		}
		select {
		case <-s.changed:
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
}

// noteChanges wakes Run if the set of a local primary has changed, as when a scrub or term starts.
func (s *Scrubber) noteChanges(changes []fsm.Change) {
	if changes != nil && !slices.ContainsFunc(changes, func(c fsm.Change) bool {
		return c.Table == fsm.TableMirrorSets && s.findLocalVolume(s.Actor.cfg.Viewer.View(), cairn.ShareID(c.Key)) != nil
	}) {
		return
	}
	select {
	case s.changed <- struct{}{}:
	default: // A signal is pending already.
	}
}

// findLocalVolume returns the volume if this node is responsible for its scrubs, or else nil.
func (s *Scrubber) findLocalVolume(view *fsm.View, id cairn.ShareID) *cairn.Share {
	if share := view.Share(id); share != nil && view.Replica(share.Active).Node == s.Actor.cfg.Node && view.CheckCanScrub(share) == nil {
		return share
	}
	return nil
}

// chooseJob returns the most urgent job or, if there is none, how long to wait. It also reports
// which volumes are overdue.
func (s *Scrubber) chooseJob() (best *scrubJob, wait time.Duration) {
	view, now, wait := s.Actor.cfg.Viewer.View(), s.Actor.cfg.Now(), scrubReportInterval
	pending, limited := make(map[cairn.ShareID]bool), s.limitedBytes(view)
	for set := range view.MirrorSets() {
		job := &scrubJob{share: s.findLocalVolume(view, set.Share), state: &set.Scrub}
		if job.share == nil || set.Scrub.Since == 0 {
			continue
		}
		job.task = view.RunningScrub(set.Share)
		s.Observe(set.Share, cmp.Or(s.checkLimit(job, limited), s.checkOverdue(job, now)))
		if job.task == nil && !s.isDue(job.state, now) {
			continue
		}
		pending[set.Share] = true
		if run := s.runs[set.Share]; run != nil && run.retryAt.After(now) && (job.task == nil || job.task.ID == run.task) {
			wait = min(wait, run.retryAt.Sub(now))
		} else if job.isBefore(best) {
			best = job
		}
	}
	maps.DeleteFunc(s.runs, func(id cairn.ShareID, _ *scrubRun) bool { return !pending[id] })
	return best, wait
}

// checkOverdue returns an error if a scheduled scrub has not ended by the time of the next one.
func (s *Scrubber) checkOverdue(job *scrubJob, now time.Time) error {
	last := time.Unix(0, max(job.state.Since, job.state.Last.EndedAt))
	if s.Schedule == nil || s.Schedule.Next(s.Schedule.Next(last)).After(now) {
		return nil
	}
	cause := "the newest one was cancelled, or other volumes are ahead"
	if job.task != nil {
		cause = "the running one is " + job.task.Step
	}
	return fmt.Errorf("is overdue: none has ended since %s; %s", last.UTC().Format(time.RFC3339), cause)
}

// runJob starts a scrub, or continues it until its next report.
func (s *Scrubber) runJob(ctx context.Context, job *scrubJob) {
	run := s.runs[job.share.ID]
	if stored := job.state.Current; run == nil || run.task != stored.Task || run.progress.IsBefore(&stored.Progress) {
		run = &scrubRun{task: stored.Task, progress: stored.Progress}
		// Rows are shared, and must not be modified.
		run.progress.RepairedReplicas = slices.Clone(stored.Progress.RepairedReplicas)
		run.progress.RepairedByReplica = slices.Clone(stored.Progress.RepairedByReplica)
		run.progress.Differences.Ranges = slices.Clone(stored.Progress.Differences.Ranges)
		s.runs[job.share.ID] = run
	}
	var err error
	if job.task == nil {
		err = s.propose(ctx, &fsm.StartScrub{Node: s.Actor.cfg.Node, Share: job.share.ID, Task: cairn.TaskID(s.NewID())})
	} else {
		err = s.compareAndReport(ctx, job, run)
	}
	if err == nil || ctx.Err() != nil {
		run.pause = 0
		return
	}
	if run.pause == 0 {
		s.Actor.cfg.Logger.Info("scrub: cannot continue now; retrying", "volume", job.share.ID, "error", err)
	}
	run.pause = min(max(2*run.pause, minScrubPause), maxScrubPause)
	run.retryAt = s.Actor.cfg.Now().Add(run.pause)
}

// propose returns once the local view has the command, so that the next choice does not repeat it.
func (s *Scrubber) propose(ctx context.Context, c fsm.Command) error {
	_, rejection, err := mirrorCluster{Actor: s.Actor}.proposeAndRead(ctx, c)
	return cmp.Or(err, rejection)
}

func (s *Scrubber) compareAndReport(ctx context.Context, job *scrubJob, run *scrubRun) error {
	isComplete, obstacle := s.compare(ctx, job, run)
	if ctx.Err() != nil || !s.Actor.cfg.Viewer.View().TaskByID(run.task).Running() {
		return nil
	}
	report := &fsm.ReportScrub{Node: s.Actor.cfg.Node, Task: run.task, Progress: run.progress, IsComplete: isComplete}
	if s.Actor.cfg.Viewer.View().CommandVersion() < fsm.ChecksumsVersion {
		report.Progress.RepairedByReplica = nil
	}
	if obstacle != nil {
		report.Obstacle = strings.ToValidUTF8(obstacle.Error(), "?")
		if job.task.Step == cairn.StepWaiting+report.Obstacle && !job.state.Current.Progress.IsBefore(&run.progress) {
			return obstacle
		}
	}
	return cmp.Or(s.propose(ctx, report), obstacle)
}

var errNoPrimary = errors.New("the primary has not started")

// compare advances a scrub until it is complete, should be reported, or must yield.
func (s *Scrubber) compare(ctx context.Context, job *scrubJob, run *scrubRun) (isComplete bool, err error) {
	interval, start, reported := scrubReportInterval, s.Actor.cfg.Now(), &job.state.Current.Progress
	if job.task.Step != cairn.StepComparing {
		interval = firstScrubReport
	}
	rate := s.neededRate(s.Actor.cfg.Viewer.View(), start)
	for {
		primary := s.Actor.findPrimary(job.share.Active)
		if primary == nil {
			return false, errNoPrimary
		}
		primary.SetScrubRate(rate)
		step, err := s.advance(ctx, primary, job, run)
		if err != nil || step.IsLast {
			return err == nil, err
		}
		if len(step.Repaired) > 0 {
			interval = min(interval, repairReportInterval)
		}
		hasNews := len(run.progress.RepairedReplicas) > len(reported.RepairedReplicas) || run.progress.Differences.Bytes > 0 && reported.Differences.Bytes == 0
		if hasNews || s.Actor.cfg.Now().Sub(start) >= interval || s.mustYield(job) {
			return false, nil
		}
	}
}

// mustYield reports whether the scrub has been cancelled, or a user's request takes precedence.
func (s *Scrubber) mustYield(job *scrubJob) bool {
	select {
	case <-s.changed:
		if best, _ := s.chooseJob(); best != nil && best.rank() < job.rank() {
			return true
		}
	default:
	}
	return !s.Actor.cfg.Viewer.View().TaskByID(job.task.ID).Running()
}

// advance performs one step on the live volume or a snapshot. IsLast refers to the whole scrub.
func (s *Scrubber) advance(ctx context.Context, primary *volume.Primary, job *scrubJob, run *scrubRun) (step mirror.ScrubStep, err error) {
	p := &run.progress
	if p.Snapshot == "" {
		step, err = primary.Scrub(ctx, p.Offset)
		run.addLive(step)
	} else if ids := s.listSnapshots(job); slices.Contains(ids, p.Snapshot) {
		step, err = primary.ScrubSnapshot(ctx, run.planSnapshot(ids, job.state), p.SnapshotOffset)
		if failure, ok := errors.AsType[mirror.UnreadableSnapshotError](err); !ok {
			run.failures = 0
		} else if run.failures++; run.failures == maxSnapshotFailures {
			s.skipSnapshot(job, run, failure)
			run.failures, step.IsLast = 0, true
		}
		run.addSnapshot(step, job.share.Active, s.Actor.cfg.Now())
		run.retainUncheckedDamage(s.Actor.cfg.Viewer.View(), job.state.Damage)
	} else {
		step.IsLast = true // The snapshot has been deleted.
	}
	if run.addRepairs(step, job.share.Active); !step.IsLast {
		return step, err
	}
	for _, id := range s.listSnapshots(job) {
		if id > p.Snapshot {
			p.Snapshot, p.SnapshotOffset, step.IsLast = id, 0, false
			break
		}
	}
	return step, nil
}

// skipSnapshot records a replica's copy as damaged, and retains the snapshot's known damage. Waiting
// for ever would also prevent all later scrubs of the live volume.
func (s *Scrubber) skipSnapshot(job *scrubJob, run *scrubRun, failure mirror.UnreadableSnapshotError) {
	p, cfg := &run.progress, &s.Actor.cfg
	cfg.Logger.Warn("scrub: skipping a snapshot that a replica cannot read", "volume", job.share.ID, "error", failure)
	if snap := cfg.Viewer.View().Snapshot(p.Snapshot); snap != nil {
		run.addDamage(newDamage(snap.ID, cmp.Or(failure.Replica, job.share.Active), cfg.Now(), drivers.Range{End: snap.Size}))
	}
	for _, d := range job.state.Damage {
		if d.Snapshot == p.Snapshot {
			run.addDamage(d)
		}
	}
}

// listSnapshots returns the snapshots to scrub, in order. One with a fault has its own condition, and
// newer ones could keep the scrub from ending.
func (s *Scrubber) listSnapshots(job *scrubJob) (ids []cairn.SnapshotID) {
	view := s.Actor.cfg.Viewer.View()
	if view.CommandVersion() < fsm.ChecksumsVersion {
		return nil
	}
	for snap := range view.SnapshotsOf(job.share.ID) {
		if isMirroredSnapshot(snap) && snap.Status == cairn.StatusAvailable && snap.Fault.Healthy() && snap.CreatedAt <= job.state.Current.StartedAt {
			ids = append(ids, snap.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

// planSnapshot skips what the current snapshot shares with the previous one and the live volume, except
// for a sample that differs between scrubs. It skips less once there is damage.
func (r *scrubRun) planSnapshot(ids []cairn.SnapshotID, state *cairn.ScrubState) mirror.SnapshotScrub {
	p, seed := &r.progress, int64(crc32.ChecksumIEEE([]byte(r.task)))
	i, count := slices.Index(ids, p.Snapshot), int64(len(ids))
	spec := mirror.SnapshotScrub{ID: ids[i], Period: count, Phase: (seed + int64(i)) % count, Sample: mirror.Sample{Seed: uint64(seed) + uint64(i)}}
	if i > 0 {
		spec.Base = ids[i-1]
	}
	known := slices.Concat(state.Damage, p.Damage)
	for _, d := range known {
		if d.Snapshot == spec.ID || i > 0 && d.Snapshot == spec.Base {
			spec.Period, spec.Phase, spec.Damaged = 1, 0, extendToCover(spec.Damaged, d.Blocks)
		}
	}
	switch {
	case len(known) > 0, p.RepairedBytes+p.Differences.Bytes > 0, state.DamagedAt > state.Last.StartedAt:
		spec.IsSuspect, spec.Sample.Period = true, uint64(count) // The samples add up to one volume.
	case spec.Phase == 0: // A sample of each snapshot would read all of their records.
		spec.SkipsLive, spec.Sample.Period = true, mirror.SamplePeriod
	default:
		spec.SkipsLive = true
	}
	return spec
}

// extendToCover returns a range that includes some blocks, also those that a full list omits.
func extendToCover(r drivers.Range, blocks cairn.Differences) drivers.Range {
	for _, part := range blocks.Ranges {
		if r.Len() == 0 || part.Offset < r.Start {
			r.Start = part.Offset
		}
		r.End = max(r.End, part.Offset+part.Length)
	}
	if len(blocks.Ranges) >= cairn.MaxDifferentRanges {
		r.End = 1 << 62
	}
	return r
}

// addDamage makes room for the first entry of each replica, because a rebuild trusts those without one.
func (r *scrubRun) addDamage(d cairn.Damage) {
	list := r.progress.Damage
	first := func(id cairn.ReplicaID) int {
		return slices.IndexFunc(list, func(old cairn.Damage) bool { return old.Replica == id })
	}
	for i := len(list) - 1; i > 0 && len(list) >= cairn.MaxDamageEntries && first(d.Replica) < 0; i-- {
		if first(list[i].Replica) < i {
			list = slices.Concat(list[:i], list[i+1:])
		}
	}
	r.progress.Damage = list.With(d)
}

// retainUncheckedDamage keeps a scrub from clearing the damage of a replica that it does not reach.
func (r *scrubRun) retainUncheckedDamage(view *fsm.View, known cairn.DamageList) {
	for _, d := range known {
		row := view.Replica(d.Replica)
		if row != nil && d.Snapshot == r.progress.Snapshot && (row.State == cairn.ReplicaOutOfSync && !row.IsAsync || !isReadyToMirror(view, row)) {
			r.addDamage(d)
		}
	}
}

func (r *scrubRun) addSnapshot(step mirror.ScrubStep, primary cairn.ReplicaID, now time.Time) {
	p := &r.progress
	r.addCopies(step)
	if p.SnapshotOffset = max(p.SnapshotOffset, step.Next); len(step.Unrepaired) > 0 {
		r.addDamage(newDamage(p.Snapshot, "", now, step.Unrepaired...))
	}
	for _, id := range slices.Sorted(maps.Keys(step.Damaged)) {
		r.addDamage(newDamage(p.Snapshot, cmp.Or(id, primary), now, step.Damaged[id]...))
	}
}

func (r *scrubRun) addRepairs(step mirror.ScrubStep, primary cairn.ReplicaID) {
	p := &r.progress
	for _, id := range slices.Sorted(maps.Keys(step.Repaired)) {
		bytes := step.Repaired[id]
		p.RepairedBytes += bytes
		if id = cmp.Or(id, primary); !slices.Contains(p.RepairedReplicas, id) {
			p.RepairedReplicas = append(p.RepairedReplicas, id)
		}
		p.RepairedByReplica = append(p.RepairedByReplica, make([]int64, len(p.RepairedReplicas)-len(p.RepairedByReplica))...)
		p.RepairedByReplica[slices.Index(p.RepairedReplicas, id)] += bytes
	}
}

func (r *scrubRun) addLive(step mirror.ScrubStep) {
	p := &r.progress
	for _, part := range step.Unrepaired {
		p.Differences.Add(cairn.ByteRange{Offset: part.Start, Length: part.Len()})
	}
	p.Offset = max(p.Offset, step.Next)
	r.addCopies(step)
}

func (r *scrubRun) addCopies(step mirror.ScrubStep) {
	if copies := int64(step.Copies); copies > 0 {
		r.progress.Copies = min(cmp.Or(r.progress.Copies, copies), copies)
	}
}
