// Package shareserver runs the share servers of one node, and routes the exports of their shares to
// them. DESIGN.md has the invariants.
package shareserver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
	"github.com/cairn-storage/cairn/internal/seal"
)

const (
	// checkInterval is the time between the checks of a working server.
	checkInterval = time.Minute
	// restartAfter is how long a sandbox may fail its checks before it is restarted.
	restartAfter = 30 * time.Second
	// callTimeout limits a proposal or a short call to a sandbox. setupTimeout limits the start of
	// a sandbox, and each exchange with its security services.
	callTimeout  = 10 * time.Second
	setupTimeout = 90 * time.Second
)

// Sandbox is a running share server. Package sandbox documents the methods.
type Sandbox interface {
	Exporter(cairn.Protocol) drivers.Exporter
	Configure(context.Context, directory.Config) (identity []byte, err error)
	Leave(context.Context, directory.Config) error
	Check(context.Context) error
	Done() <-chan struct{}
	Stop(context.Context) error
}

// Cluster reads and changes the replicated state.
type Cluster interface {
	View() *fsm.View
	ReadView(context.Context) (*fsm.View, error)
	Apply(context.Context, fsm.Meta, fsm.Command) (fsm.Result, error)
}

// Config holds the dependencies of an Actor. All fields are required.
type Config struct {
	Node    cairn.NodeID
	Cluster Cluster
	Key     seal.Key
	Guard   drivers.Guard
	Ports   Ports
	Support cairn.ShareServerSupport
	// UnusedDelay is how long a server without shares is retained.
	UnusedDelay time.Duration
	Start       func(context.Context, sandbox.Spec) (Sandbox, error)
	// RemoveState removes the files of stopped servers, except for those to keep.
	RemoveState func(keep func(cairn.ShareServerID) bool) error
	Wake        func(actors.Key)
	// ExportsChanged is called after exports have disappeared without an Unexport call.
	ExportsChanged func()
	// Warn receives the warning of each successful check of a server's security services, or nil.
	Warn func(cairn.ShareServerID, error)
}

// Actor reconciles the share servers of one node. Its keys have the kind cairn.KindShareServer.
type Actor struct {
	cfg Config

	mu        sync.Mutex
	changed   chan struct{} // closed and replaced when an instance becomes ready or fails
	instances map[cairn.ShareServerID]*instance
}

// instance is this node's state of one server. Actor.mu guards its fields.
type instance struct {
	sandbox Sandbox // nil unless the server is running
	// isReady is true once the sandbox has applied the security services, and may export.
	isReady      bool
	err          error // why the server is not ready
	failingSince time.Time
	interrupt    context.CancelFunc // cancels the reconcile run in progress
	// unreported is an identity that may not be in the replicated state yet.
	unreported *[]byte
	pauses     *pauses // never changes
	exportState
	volumeState
}

// New returns an Actor that runs no servers yet.
func New(cfg Config) *Actor {
	return &Actor{cfg: cfg, changed: make(chan struct{}), instances: make(map[cairn.ShareServerID]*instance)}
}

// Reconcile implements actors.Actor.
func (a *Actor) Reconcile(ctx context.Context, key string) (actors.Outcome, error) {
	view, id := a.cfg.Cluster.View(), cairn.ShareServerID(key)
	switch key {
	case nodeKey:
		return actors.Outcome{}, a.reconcileNode(ctx, view)
	case portsKey:
		return a.sweepPorts(ctx, view)
	}
	row := view.ShareServer(id)
	switch {
	case row == nil || !row.RunsOn(a.cfg.Node):
		return a.release(ctx, view, id)
	case row.Want != cairn.Present:
		return actors.Outcome{}, a.remove(ctx, view, row)
	}
	// A server that does not work must still be able to move or expire.
	if acted, err := a.advanceMoveOrExpire(ctx, view, row); acted {
		return actors.Outcome{}, err
	}
	in := a.instanceOf(id)
	run, cancel := a.interruptible(ctx, in)
	defer cancel()
	failure := a.runWithPort(run, view, row, in)
	if run.Err() != nil {
		return actors.Outcome{}, failure // The server is leaving the node, so this is not its fault.
	}
	a.update(func() { in.err = failure })
	outcome := actors.Outcome{Again: checkInterval}
	if due, expires := a.expiry(view, row); expires {
		outcome.Again = max(time.Millisecond, min(checkInterval, time.Until(due)))
	}
	return outcome, errors.Join(failure, a.report(ctx, row, in, failure))
}

// run starts the server if necessary, applies its security services, and checks it.
func (a *Actor) run(ctx context.Context, view *fsm.View, row *cairn.ShareServer, in *instance) error {
	box, err := a.ensureStarted(ctx, view, row, in)
	if err != nil {
		return err
	}
	if err := a.check(ctx, in, box); err != nil {
		return err
	}
	config, err := a.directoryConfig(view, row, in)
	if err != nil {
		return err
	}
	setup, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	identity, err := box.Configure(setup, config)
	// failpoint: configured
	// A warning is no fault, because a fault fails the requests that wait for the server.
	if err == nil || directory.IsWarning(err) {
		a.cfg.Warn(row.ID, err)
		err = nil
	}
	// A server that has its keys serves clients even while its domain controller is unreachable.
	canServe, wasReady := err == nil || errors.As(err, new(*directory.DegradedError)), a.isReady(in)
	if canServe && !wasReady {
		err = errors.Join(err, a.pauseUntilExported(ctx, row.ID, in, box))
	}
	a.update(func() {
		// A call that failed may have returned no identity, although the account still exists.
		if (err == nil || len(identity) > 0) && !bytes.Equal(identity, config.Identity) {
			in.unreported = &identity
		}
		in.isReady = in.sandbox == box && (in.isReady || canServe)
	})
	if canServe && !wasReady || err == nil && row.Status() != cairn.ServerActive {
		a.refreshExports(ctx, in, box)
		a.wakeReplicas(a.cfg.Cluster.View(), row)
	}
	return err
}

// ensureStarted returns the server's sandbox, and starts one if there is none.
func (a *Actor) ensureStarted(ctx context.Context, view *fsm.View, row *cairn.ShareServer, in *instance) (Sandbox, error) {
	if box := a.sandboxOf(in); box != nil {
		return box, nil
	}
	subnet := view.SubnetOf(row)
	spec := sandbox.Spec{
		ID: row.ID, Hostname: row.Name, Segment: subnet.Segment, MTU: int(subnet.MTU), IsUnused: row.UnusedSince != 0,
		Verify: func(ctx context.Context) error { return a.verifyMayServe(ctx, row.ID, in) },
	}
	// The state machine has validated the addresses.
	for _, address := range row.Addresses {
		spec.Addresses = append(spec.Addresses, netip.MustParsePrefix(address))
	}
	for _, gateway := range []string{subnet.IPv4.Gateway, subnet.IPv6.Gateway} {
		if gateway != "" {
			spec.Gateways = append(spec.Gateways, netip.MustParseAddr(gateway))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	box, err := a.cfg.Start(ctx, spec)
	if err != nil {
		return nil, err
	}
	// failpoint: started
	a.update(func() { in.sandbox, in.err, in.failingSince = box, nil, time.Time{} })
	go func() {
		<-box.Done()
		if a.forgetSandbox(in, box) {
			a.cfg.Wake(actors.Key{Kind: cairn.KindShareServer, ID: string(row.ID)})
		}
	}()
	return box, nil
}

// verifyMayServe decides whether a closed gate may open. While it was closed, the server or one of
// its shares may have gone to another node.
func (a *Actor) verifyMayServe(ctx context.Context, id cairn.ShareServerID, in *instance) error {
	view, err := a.cfg.Cluster.ReadView(ctx)
	if err != nil {
		return fmt.Errorf("read the cluster's state: %w", err)
	}
	if row := view.ShareServer(id); row == nil || !row.RunsOn(a.cfg.Node) {
		return fmt.Errorf("share server %s: has left this node: %w", id, cairn.ErrStale)
	}
	for _, spec := range a.reachableExports(in) {
		if spec.ID.Snapshot != "" {
			continue
		}
		if err := a.cfg.Guard.Check(spec.ID.Replica, spec.Epoch); err != nil {
			return fmt.Errorf("share %s is still exported: %w", spec.Share, err)
		}
	}
	// The loss of the lease has removed the exports of replicated shares.
	if box := a.sandboxOf(in); box != nil {
		return a.pauseUntilExported(ctx, id, in, box)
	}
	return nil
}

// check returns an error if the sandbox does not work, and stops it if that persists.
func (a *Actor) check(ctx context.Context, in *instance, box Sandbox) error {
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := box.Check(call)
	var since time.Time
	a.update(func() {
		if err != nil {
			since = cmp.Or(in.failingSince, time.Now())
		}
		in.failingSince = since
	})
	switch {
	case err == nil:
		a.refreshExports(ctx, in, box)
	case time.Since(since) >= restartAfter:
		return errors.Join(err, a.stop(ctx, in, box))
	}
	return err
}

// directoryConfig decrypts the server's security services and identity.
func (a *Actor) directoryConfig(view *fsm.View, row *cairn.ShareServer, in *instance) (config directory.Config, err error) {
	for _, id := range view.ShareNetwork(row.Network).SecurityServices {
		service := view.SecurityService(id)
		password, err := a.cfg.Key.Open(seal.ServicePassword, string(id), service.SealedPassword)
		if err != nil {
			return config, fmt.Errorf("%s: %w; set its password again", service.Ref(), err)
		}
		config.Services = append(config.Services, directory.Service{Kind: service.Kind, Directory: service.Directory, Password: string(password)})
	}
	if config.Identity, err = a.cfg.Key.Open(seal.ServerIdentity, string(row.ID), row.SealedIdentity); err != nil {
		return config, fmt.Errorf("machine account: %w", err)
	}
	// The view may lag behind a report, so the identity is retained until the view has it.
	a.update(func() {
		switch {
		case in.unreported == nil:
		case bytes.Equal(*in.unreported, config.Identity):
			in.unreported = nil
		default:
			config.Identity = *in.unreported
		}
	})
	return config, nil
}

// report records the server's fault and identity in the replicated state, unless it has them.
func (a *Actor) report(ctx context.Context, row *cairn.ShareServer, in *instance, failure error) error {
	c := &fsm.ReportShareServer{Node: a.cfg.Node, ID: row.ID, Generation: row.Generation, Fault: cairn.FaultOf(failure)}
	if err := a.addUnreportedIdentity(c, in); err != nil {
		return err
	}
	if c.SealedIdentity == nil && row.Observed == row.Generation && row.Fault.Code == c.Fault.Code && isSameMessage(row.Fault.Message, c.Fault.Message) {
		return nil
	}
	return a.propose(ctx, c)
}

// isSameMessage compares a message with the stored one, which may have been truncated.
func isSameMessage(stored, message string) bool {
	cut, isTruncated := strings.CutSuffix(stored, "…")
	return stored == message || isTruncated && strings.HasPrefix(message, cut)
}

func (a *Actor) addUnreportedIdentity(c *fsm.ReportShareServer, in *instance) error {
	a.mu.Lock()
	identity := in.unreported
	a.mu.Unlock()
	if identity == nil {
		return nil
	}
	sealed, err := a.cfg.Key.Seal(seal.ServerIdentity, string(c.ID), *identity)
	// The log would encode a pointer to a nil slice as no change.
	c.SealedIdentity = new(append([]byte{}, sealed...))
	return err
}

// release stops a server that this node may not run, and then lets the next node have its
// addresses.
func (a *Actor) release(ctx context.Context, view *fsm.View, id cairn.ShareServerID) (outcome actors.Outcome, err error) {
	row := view.ShareServer(id)
	if err := a.stopAndForget(ctx, id, row); err != nil {
		return outcome, err
	}
	if row != nil && row.Node == a.cfg.Node {
		outcome.Blocked = fmt.Errorf("node %s has not released the addresses yet", view.Node(row.Holder).Name)
	}
	return outcome, nil
}

// remove takes a deleted server out of its domain, and stops it.
func (a *Actor) remove(ctx context.Context, view *fsm.View, row *cairn.ShareServer) error {
	if view.HasAccountToRemove(row) {
		in := a.instanceOf(row.ID)
		if err := a.leave(ctx, view, row, in); err != nil {
			err = fmt.Errorf("cannot remove its machine account; repair the cause, or unmanage the server to keep the account: %w", err)
			return errors.Join(err, a.report(ctx, row, in, err))
		}
		// failpoint: left-domain
	}
	if err := a.deletePort(ctx, view, row); err != nil {
		return err
	}
	return a.stopAndForget(ctx, row.ID, row)
}

func (a *Actor) leave(ctx context.Context, view *fsm.View, row *cairn.ShareServer, in *instance) error {
	ctx, cancel := a.interruptible(ctx, in)
	defer cancel()
	// An earlier attempt may have deleted the port, and the server needs its address once more.
	if subnet := view.SubnetOf(row); subnet.UsesNeutron() {
		if _, err := a.ensurePort(ctx, row, subnet, in); err != nil {
			return err
		}
	}
	box, err := a.ensureStarted(ctx, view, row, in)
	if err != nil {
		return err
	}
	config, err := a.directoryConfig(view, row, in)
	if err != nil {
		return err
	}
	ctx, cancel = context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	return box.Leave(ctx, config)
}

// stopAndForget stops a server, reports that if this node is its holder, and removes its files. row
// is nil if the server has been deleted.
func (a *Actor) stopAndForget(ctx context.Context, id cairn.ShareServerID, row *cairn.ShareServer) error {
	in := a.instanceOf(id)
	if err := a.stop(ctx, in, a.sandboxOf(in)); err != nil {
		return err
	}
	if row != nil && row.Holder == a.cfg.Node {
		// failpoint: stopped
		c := &fsm.ReportShareServer{Node: a.cfg.Node, ID: id, Generation: row.Generation, Stopped: true}
		if err := a.addUnreportedIdentity(c, in); err != nil {
			return err
		}
		if err := a.propose(ctx, c); err != nil {
			return err
		}
		// failpoint: released
	}
	a.update(func() { delete(a.instances, id) })
	return a.cfg.RemoveState(func(other cairn.ShareServerID) bool { return other != id })
}

// stop returns nil once the sandbox, which may be nil, no longer answers the server's addresses.
func (a *Actor) stop(ctx context.Context, in *instance, box Sandbox) error {
	if box == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
	defer cancel()
	if err := box.Stop(ctx); err != nil {
		return fmt.Errorf("stop the share server: %w", err)
	}
	a.forgetSandbox(in, box)
	return nil
}

// forgetSandbox records that a sandbox has exited with its exports. It reports whether that is new.
func (a *Actor) forgetSandbox(in *instance, box Sandbox) (isNew bool) {
	a.update(func() {
		if isNew = in.sandbox == box; isNew {
			in.sandbox, in.isReady, in.exportState = nil, false, exportState{}
		}
	})
	if isNew {
		a.cfg.ExportsChanged()
	}
	return isNew
}

// advanceMoveOrExpire proposes the next step of the server's move, or its deletion if it has been
// unused for long enough. It reports whether it has proposed anything.
func (a *Actor) advanceMoveOrExpire(ctx context.Context, view *fsm.View, row *cairn.ShareServer) (bool, error) {
	if row.Move.Running() {
		if _, blocked := view.ServerMoveStep(row); blocked == nil {
			// failpoint: advancing-move
			return true, a.propose(ctx, &fsm.AdvanceShareServerMove{Node: a.cfg.Node, ID: row.ID, Move: row.Move.ID})
		}
	}
	if due, expires := a.expiry(view, row); expires && !due.After(time.Now()) {
		return true, a.propose(ctx, &fsm.ExpireShareServer{Node: a.cfg.Node, ID: row.ID, UnusedSince: row.UnusedSince})
	}
	return false, nil
}

// expiry returns when an unused server is deleted. A draining node does not wait, because it may
// be about to leave the cluster.
func (a *Actor) expiry(view *fsm.View, row *cairn.ShareServer) (due time.Time, expires bool) {
	if expires = row.UnusedSince != 0 && !row.Managed; !view.Node(a.cfg.Node).Draining {
		due = time.Unix(0, row.UnusedSince).Add(a.cfg.UnusedDelay)
	}
	return due, expires
}

func (a *Actor) propose(ctx context.Context, c fsm.Command) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	result, err := a.cfg.Cluster.Apply(ctx, fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(a.cfg.Node)}, c)
	// The view was behind, and the change that it lacks wakes the actor again.
	if errors.Is(result.Err, cairn.ErrStale) || errors.Is(result.Err, cairn.ErrNotFound) {
		return err
	}
	return cmp.Or(err, result.Err)
}

// update changes the fields that a.mu guards, and wakes the exports that wait for a server.
func (a *Actor) update(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change()
	close(a.changed)
	a.changed = make(chan struct{})
}

func (a *Actor) instanceOf(id cairn.ShareServerID) *instance {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.instances[id] == nil {
		a.instances[id] = &instance{pauses: &pauses{resumes: make(map[cairn.Protocol]func(context.Context) error)}, volumeState: newVolumeState()}
	}
	return a.instances[id]
}

func (a *Actor) isReady(in *instance) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return in.isReady
}

func (a *Actor) sandboxOf(in *instance) Sandbox {
	a.mu.Lock()
	defer a.mu.Unlock()
	return in.sandbox
}
