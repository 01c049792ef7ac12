package replica

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// Driller runs failover drills for the standbys on this node. A drill tests a clone of the standby,
// so it affects neither the standby's data nor the active replica's.
//
// The clone has no record in the cluster state. It belongs to the process that runs the drill, and
// its ID marks it as the clone of a particular standby. If a restart or a failed cleanup leaves a
// clone behind, no drill owns it, and the actor deletes it like any incomplete object.
type Driller struct {
	Actor *Actor
	// Clients holds a test client for each protocol. If the share's protocol has none, the drill
	// compares the clone's content but does not export it.
	Clients map[cairn.Protocol]DrillClient
	// Source returns the digest of a snapshot of an active replica, as computed by the node that
	// hosts it.
	Source func(ctx context.Context, node cairn.NodeID, id cairn.ReplicaID, snap cairn.SnapshotID) (Content, error)
	Wake   func(actors.Key)
}

// DrillClient accesses the exported clone during a drill, as a real client would.
type DrillClient struct {
	// From lists the client's IP addresses, for protocols that authorize by address. If it is
	// empty, the client authenticates with a user name and password.
	From []string
	// Reach accesses the directory or volume that is exported at url.
	Reach func(ctx context.Context, url, user, password string) error
}

// accessRules returns rules that grant the client read-only access.
func (c DrillClient) accessRules(password string) []cairn.AccessRule {
	if len(c.From) == 0 {
		return []cairn.AccessRule{{
			ID: drillUser, Kind: cairn.AccessUser, Who: drillUser, Level: cairn.AccessRO, State: cairn.RuleActive, Secret: cairn.HashSecret([]byte(rand.Text()), password),
		}}
	}
	var rules []cairn.AccessRule
	for _, address := range c.From {
		rules = append(rules, cairn.AccessRule{ID: cairn.RuleID(address), Kind: cairn.AccessIP, Who: address, Level: cairn.AccessRO, State: cairn.RuleActive})
	}
	return rules
}

// Drill is the result of a failover drill, which tests a standby by cloning it and reading the
// clone.
type Drill struct {
	Standby  cairn.ReplicaID
	Snapshot cairn.SnapshotID // Sync point that was cloned.
	// Cloned, Exported and Answered are the times from the start of the drill until the clone was
	// created, was exported, and answered a client. The last two are negative if the protocol has
	// no drill client.
	Cloned, Exported, Answered time.Duration
	// Lag is the time since the standby was last known to match the active replica, or negative if
	// unknown. Behind estimates the bytes that the standby lacked.
	Lag    time.Duration
	Behind int64
	// Content is the digest of the clone. Source is the digest of the same sync point on the active
	// replica.
	Content, Source Content
}

const (
	drillPrefix = "drill-"
	drillUser   = "drill"
	// drillCleanupTimeout bounds how long a failover drill spends deleting its clone. If it
	// expires, the replica actor finishes the deletion.
	drillCleanupTimeout = 30 * time.Second
)

// newDrillCloneID returns a unique ID for the clone of a standby that a failover drill tests.
func newDrillCloneID(standby cairn.ReplicaID) cairn.ReplicaID {
	return cairn.ReplicaID(drillPrefix + strings.ToLower(rand.Text()[:10]) + "-" + string(standby))
}

// parseDrillCloneID returns the standby from which a drill's clone was created. ok is false if id
// is not the ID of such a clone.
func parseDrillCloneID(id cairn.ReplicaID) (standby cairn.ReplicaID, ok bool) {
	rest, ok := strings.CutPrefix(string(id), drillPrefix)
	if !ok {
		return "", false
	}
	_, standbyID, ok := strings.Cut(rest, "-")
	return cairn.ReplicaID(standbyID), ok
}

// pinKey identifies a snapshot that is being read and therefore must not be deleted.
type pinKey struct {
	replica  cairn.ReplicaID
	snapshot cairn.SnapshotID
}

// pinSnapshot protects a snapshot from pruning until release is called.
func (a *Actor) pinSnapshot(id cairn.ReplicaID, snap cairn.SnapshotID) (release func()) {
	key := pinKey{id, snap}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pins[key]++
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.pins[key]--; a.pins[key] == 0 {
			delete(a.pins, key)
		}
	}
}

func (a *Actor) isPinned(id cairn.ReplicaID, snap cairn.SnapshotID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.pins[pinKey{id, snap}] > 0
}

// isCloneOfRunningDrill reports whether id is the clone of a drill that this process is running.
func (a *Actor) isCloneOfRunningDrill(id cairn.ReplicaID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.drillClone == id && id != ""
}

// acquireFailoverDrillLock reserves the right to run a failover drill. A node runs one at a time,
// because each drill reads a whole replica.
func (a *Actor) acquireFailoverDrillLock(id cairn.ReplicaID) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.drillClone != "" {
		return fmt.Errorf("node %s: is already running a drill; wait until it ends: %w", a.cfg.Node, cairn.ErrBusy)
	}
	a.drillClone = id
	return nil
}

func (a *Actor) releaseFailoverDrillLock() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.drillClone = ""
}

// drillRun is the state of a running failover drill.
type drillRun struct {
	*Driller
	id       cairn.ReplicaID // ID of the standby's clone that the drill tests.
	standby  *cairn.Replica
	active   *cairn.Replica
	protocol cairn.Protocol
	pool     drivers.Pool
	object   drivers.Object // The standby's object on the pool.
	specs    map[string]string
	readErr  error // Error from cloning or reading the standby's data.
}

// Drill clones the newest sync point of a local standby, exports the clone read-only, and accesses
// it as a client. It compares the clone with the same sync point on the active replica, and then
// deletes the clone. A standby that fails the comparison is marked as corrupt.
//
// Drill returns cairn.ErrPrecondition if the standby is not in sync, ErrBusy while another drill
// runs on this node, and ErrNoSpace if the clone is a full copy that does not fit.
func (d *Driller) Drill(ctx context.Context, id cairn.ReplicaID) (Drill, error) {
	startedAt := time.Now()
	run, err := d.prepareFailoverDrill(ctx, id)
	if err != nil {
		return Drill{}, err
	}
	size := time.Duration(run.object.Size/minCopyRate) * time.Second
	ctx, cancel := context.WithTimeout(ctx, min(d.Actor.cfg.StepTimeout+3*size, maxCopyDuration))
	defer cancel()
	if err := d.Actor.acquireFailoverDrillLock(run.id); err != nil {
		return Drill{}, err
	}
	result, err := run.cloneStandbyAndCompareData(ctx, startedAt)
	if finding := run.describeCorruption(result, err); finding != "" {
		err = cmp.Or(run.markStandbyCorrupt(ctx, finding), err)
	}
	if cleanupErr := run.deleteClone(ctx); err == nil {
		err = cleanupErr
	}
	return result, err
}

// prepareFailoverDrill checks the preconditions of a drill and collects its inputs.
func (d *Driller) prepareFailoverDrill(ctx context.Context, id cairn.ReplicaID) (*drillRun, error) {
	a := d.Actor
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	view, err := a.cfg.Viewer.ReadView(ctx)
	if err != nil {
		return nil, fmt.Errorf("drill: %w", err)
	}
	row := view.Replica(id)
	if row == nil || row.Node != a.cfg.Node {
		return nil, fmt.Errorf("replica %s: is not on node %s: %w", id, a.cfg.Node, cairn.ErrStale)
	}
	want := buildDesiredState(view, row)
	run := &drillRun{Driller: d, id: newDrillCloneID(id), standby: row, active: view.Replica(want.Share.Active), protocol: want.Share.Protocol, specs: want.Specs}
	pool := a.pools()[row.Pool]
	_, clones := pool.(drivers.Cloner)
	run.pool = pool
	switch {
	case row.State != cairn.ReplicaInSync:
		return nil, fmt.Errorf("replica %s: is %s; a drill needs a standby that is in sync: %w", id, row.State, cairn.ErrPrecondition)
	case run.active == nil || want.ActiveDown:
		return nil, fmt.Errorf("replica %s: the node of the active replica is down, so there is nothing to compare it with: %w", id, cairn.ErrPrecondition)
	case !clones:
		return nil, fmt.Errorf("pool %s: cannot clone: %w", row.Pool, cairn.ErrNotSupported)
	case a.exporter(run.protocol) == nil:
		return nil, fmt.Errorf("node %s: does not serve %s: %w", a.cfg.Node, run.protocol, cairn.ErrNotSupported)
	}
	if run.object, err = pool.Stat(ctx, id); err != nil {
		return nil, wrapPoolError("stat", err)
	}
	return run, d.checkSpaceForClone(ctx, pool, run.object)
}

// checkSpaceForClone rejects a clone that is a full copy and would leave less than a tenth of the
// pool free.
func (d *Driller) checkSpaceForClone(ctx context.Context, pool drivers.Pool, object drivers.Object) error {
	info, err := pool.Info(ctx)
	// Skip the check if snapshots are atomic: clones then share their blocks and need no space.
	if err != nil || info.AtomicSnapshots {
		return err
	}
	needs := object.Size
	if reporter, ok := pool.(drivers.UsageReporter); ok {
		if needs, err = reporter.Usage(ctx, object.ID); err != nil {
			return wrapPoolError("usage", err)
		}
	}
	if info.Free-needs < info.Total/10 {
		return fmt.Errorf("pool: has %s free, and a copy of %s would leave too little: %w", cairn.FormatSize(info.Free), cairn.FormatSize(needs), cairn.ErrNoSpace)
	}
	return nil
}

func (d *drillRun) cloneStandbyAndCompareData(ctx context.Context, startedAt time.Time) (result Drill, err error) {
	result = Drill{Standby: d.standby.ID, Snapshot: newestSyncPoint(readySnapshotIDs(d.object.Snapshots))}
	if result.Snapshot == "" {
		return result, fmt.Errorf("replica %s: has no sync point: %w", d.standby.ID, cairn.ErrPrecondition)
	}
	defer d.Actor.pinSnapshot(d.standby.ID, result.Snapshot)()
	format := digestFormatOf(d.Actor.cfg.Viewer.View())
	reading, ctx := errgroup.WithContext(ctx)
	// Start reading the active replica first: it may prune the sync point as soon as the standby
	// has a newer one.
	reading.Go(func() (err error) {
		result.Source, err = d.Source(ctx, d.active.Node, d.active.ID, result.Snapshot)
		return wrapError("read the active replica", err)
	})
	reading.Go(func() error {
		root, err := d.cloneStandbyAndProbeExport(ctx, startedAt, &result)
		if err == nil {
			result.Content, err = digestContent(ctx, root, format)
			d.readErr = err
		}
		return wrapError("clone", err)
	})
	err = reading.Wait()
	return result, err
}

func wrapError(prefix string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", prefix, err)
	}
	return nil
}

// notMeasured marks the durations Drill.Exported and Drill.Answered as unavailable, because there
// is no test client for the share's protocol.
const notMeasured = -time.Millisecond

// cloneStandbyAndProbeExport creates the clone, exports and accesses it if the protocol has a drill
// client, and returns its root path.
func (d *drillRun) cloneStandbyAndProbeExport(ctx context.Context, startedAt time.Time, result *Drill) (root string, err error) {
	spec := drivers.CreateSpec{ID: d.id, Epoch: d.standby.Epoch, Size: d.object.Size, Format: d.protocol.Traits().Format, Specs: d.specs}
	clone, err := volume.Clone(ctx, d.pool, volume.Plain, spec, d.standby.ID, result.Snapshot)
	if err != nil {
		d.readErr = err
		return "", err
	}
	result.Cloned = time.Since(startedAt)
	result.Exported, result.Answered = notMeasured, notMeasured
	if client := d.Clients[d.protocol]; client.Reach != nil {
		if err := d.probeExport(ctx, clone, client, startedAt, result); err != nil {
			return "", err
		}
	}
	result.Lag = -1
	for _, state := range d.Actor.SyncStates(ctx, []cairn.ReplicaID{d.standby.ID}) {
		result.Behind = state.Behind
		if !state.AsOf.IsZero() {
			result.Lag = max(0, d.Actor.cfg.Now().Sub(state.AsOf))
		}
	}
	return clone.Root, nil
}

// probeExport exports the clone and accesses it as a client.
func (d *drillRun) probeExport(ctx context.Context, clone drivers.Object, client DrillClient, startedAt time.Time, result *Drill) error {
	password := rand.Text()
	locations, err := d.Actor.exportTables()[d.protocol].export(ctx, drivers.ExportSpec{
		ID: drivers.ExportID{Replica: d.id}, Share: cairn.ShareID(uuid.NewString()), Root: clone.Root, Epoch: d.standby.Epoch, ReadOnly: true, Size: clone.Size,
		Rules: client.accessRules(password),
	})
	if err != nil {
		return fmt.Errorf("%w: %w", errExport, err)
	}
	result.Exported = time.Since(startedAt)
	if len(locations) == 0 {
		return fmt.Errorf("%w: the exporter returned no location", errExport)
	}
	if err := client.Reach(ctx, locations[0].URL, drillUser, password); err != nil {
		return fmt.Errorf("read it as a client: %w", err)
	}
	result.Answered = time.Since(startedAt)
	return nil
}

// deleteClone unexports and deletes the clone, even if ctx is cancelled. If that fails, the actor
// finishes the removal.
func (d *drillRun) deleteClone(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), drillCleanupTimeout)
	defer cancel()
	defer d.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(d.id)})
	defer d.Actor.releaseFailoverDrillLock()
	err := d.Actor.exportTables()[d.protocol].unexport(ctx, drivers.ExportID{Replica: d.id})
	if pool := d.Actor.pools()[d.standby.Pool]; err == nil && pool != nil {
		err = volume.Delete(ctx, volume.Ref{Pool: pool, ID: d.id, Epoch: d.standby.Epoch})
	}
	if err != nil {
		d.Actor.cfg.Logger.Warn("cannot delete the clone of a drill yet", "replica", d.standby.ID, "clone", d.id, "error", err)
	}
	return wrapError("delete the clone (will be retried)", err)
}

// Content returns the digest of a snapshot of a local replica. A standby's node requests it during a
// drill or a comparison.
func (a *Actor) Content(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) (Content, error) {
	defer a.pinSnapshot(id, snap)()
	row := a.cfg.Viewer.View().Replica(id)
	if row == nil || row.Node != a.cfg.Node {
		return Content{}, fmt.Errorf("replica %s: is not on node %s: %w", id, a.cfg.Node, cairn.ErrStale)
	}
	pool := a.pools()[row.Pool]
	if pool == nil {
		return Content{}, fmt.Errorf("replica %s: %w", id, errPool)
	}
	object, err := pool.Stat(ctx, id)
	if err != nil {
		return Content{}, wrapPoolError("stat", err)
	}
	for _, s := range object.Snapshots {
		if s.ID == snap && s.Ready {
			content, err := digestSnapshot(ctx, pool, object, s, digestFormatOf(a.cfg.Viewer.View()))
			if isCorruptionError(err) && !errors.Is(err, cairn.ErrCorrupt) { // An errno does not reach another node.
				err = fmt.Errorf("%w: %w", err, cairn.ErrCorrupt)
			}
			return content, err
		}
	}
	return Content{}, fmt.Errorf("snapshot %s: was replaced by a newer one meanwhile; try again: %w", snap, cairn.ErrUnavailable)
}

// digestSnapshot returns the digest of a snapshot's content.
func digestSnapshot(ctx context.Context, pool drivers.Pool, object drivers.Object, s drivers.SnapshotObject, format digestFormat) (c Content, err error) {
	err = withOpenSnapshot(ctx, pool, object, s.ID, nil, func(volume drivers.VolumeReader) error {
		if volume != nil {
			c, err = digestVolumeReader(ctx, volume)
		} else {
			c, err = digestContent(ctx, s.Root, format)
		}
		return err
	})
	return c, err
}
