// Package lasting checks how a cluster behaves while a fault lasts. It observes only what users
// can, so it works for both real servers and virtual time.
package lasting

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/validate"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// RebuildAfter is the rebuild_after of the types under test, before scaling.
const RebuildAfter = 10 * time.Second

const (
	maxRoleChanges = 2
	pollInterval   = 250 * time.Millisecond
	callTimeout    = 8 * time.Second
	// quietTime is how long all goals must hold, so that a cluster that goes back and forth fails.
	quietTime = 15 * time.Second
)

// API is the part of an administrator's client that the checks use.
type API interface {
	Cluster() pb.ClusterServiceClient
	Shares() pb.ShareServiceClient
}

// Fault describes a fault to the checks.
type Fault struct {
	Victims []string // the faulty nodes
	Peers   []string // the other ends of broken links, which the status may also name
	// IsHarmless is set if the status need not name the fault, such as some latency.
	IsHarmless bool
	// IsRepaired is set if the server ends the fault, so that the status names it only for a while.
	IsRepaired bool
	// LosesReplicas is set if the victims' replicas are useless, whatever the cluster reports.
	LosesReplicas bool
}

// Cluster is a cluster under test. All durations of this package are multiplied by Scale.
type Cluster struct {
	API      API
	Nodes    int
	Scale    time.Duration
	Deadline time.Duration  // for each goal, before scaling
	Replicas map[string]int // the watched shares by ID or name, with their desired number of replicas
	// Clients has a function for each client that makes one write. Calls may overlap.
	Clients map[string]func(context.Context) error

	faults []Fault // all that have started
}

// Outcome is the result of one fault. Its times are relative to the fault's start, and not scaled.
type Outcome struct {
	Pauses      map[string]time.Duration // each client's longest time without a successful write
	Named       time.Duration            // when the status first named the fault; 0 if never
	Condition   string                   // how it named the fault
	Redundant   time.Duration            // when all replicas were back; 0 if never
	HasRoom     bool                     // whether the replicas had to return
	RoleChanges int                      // of the share with the most
	Verdicts    []validate.Verdict
}

func (o Outcome) String() string {
	format := func(d time.Duration) string {
		if d == 0 {
			return "never"
		}
		return fmt.Sprintf("%.1fs", d.Seconds())
	}
	var pauses []string
	for _, name := range slices.Sorted(maps.Keys(o.Pauses)) {
		pauses = append(pauses, name+" "+format(o.Pauses[name]))
	}
	redundant := format(o.Redundant)
	if o.Redundant == 0 && !o.HasRoom {
		redundant = "no room"
	}
	return fmt.Sprintf("served again: %s; named by status: %s; redundant again: %s; changes of role: %d",
		strings.Join(pauses, ", "), format(o.Named), redundant, o.RoleChanges)
}

// Violations returns all violations, each with the name of its check.
func (o Outcome) Violations() (all []string) {
	for _, verdict := range o.Verdicts {
		for _, v := range verdict.Violations {
			all = append(all, verdict.Check+": "+v.String())
		}
	}
	return all
}

// Watch calls inject, which starts a fault. It then watches the cluster until all goals have held
// for a while, or the deadline has passed. Earlier faults must still last.
func (c *Cluster) Watch(ctx context.Context, f Fault, inject func() error) (Outcome, error) {
	w := &watch{Cluster: c, active: map[string]string{}, roleChanges: map[string]int{}, blamed: map[string]string{}}
	if err := w.retry(ctx, w.readShares); err != nil {
		return Outcome{}, fmt.Errorf("shares before the fault: %w", err)
	}
	c.faults = append(c.faults, f)
	var running sync.WaitGroup
	defer running.Wait()
	clientCtx, stop := context.WithCancel(ctx)
	defer stop()
	w.began = time.Now()
	if err := inject(); err != nil {
		return Outcome{}, err
	}
	for name, write := range c.Clients {
		w.clients = append(w.clients, &client{name: name, write: write})
	}
	w.clients = append(w.clients, &client{name: "API", write: w.updateMetadata})
	for _, one := range w.clients {
		running.Go(func() { one.run(clientCtx, w) })
	}
	for w.sleep(ctx, pollInterval) && !w.poll(ctx) {
	}
	outcome := w.outcome()
	stop()
	outcome.Verdicts = append(outcome.Verdicts, w.checkCreation(ctx))
	return outcome, ctx.Err()
}

// watch is the state of one call of Watch.
type watch struct {
	*Cluster
	began   time.Time
	clients []*client

	active      map[string]string    // node of the active replica, by share name
	roleChanges map[string]int       // by share name
	shares      map[string]*pb.Share // by the keys of Replicas
	down        []string             // nodes that the status reports as down
	blamed      map[string]string    // conditions of healthy nodes and their pools, by resource
	condition   string               // the current condition that names the fault; "" if none
	named       time.Duration
	redundant   time.Duration
	missing     error         // why the shares are not redundant
	unsettled   time.Duration // when a goal was last missed
}

func (w *watch) now() time.Duration { return time.Since(w.began) / w.Scale }

func (w *watch) fault() Fault { return w.faults[len(w.faults)-1] }

func (c *Cluster) sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d * c.Scale):
		return true
	}
}

func (c *Cluster) call(ctx context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout*c.Scale)
	defer cancel()
	return f(ctx)
}

// retry calls f until it succeeds or the deadline passes.
func (c *Cluster) retry(ctx context.Context, f func(context.Context) error) error {
	for began := time.Now(); ; {
		if err := c.call(ctx, f); err == nil || time.Since(began) > c.Deadline*c.Scale || !c.sleep(ctx, pollInterval) {
			return err
		}
	}
}

// poll observes the cluster once, and reports whether the watch is over.
func (w *watch) poll(ctx context.Context) bool {
	healthErr := w.call(ctx, w.readHealth)
	changes := w.totalRoleChanges()
	// A request that fails, for example during an election, leaves the last observation in place.
	if err := w.call(ctx, w.readShares); err == nil {
		if w.missing = w.checkRedundancy(); w.missing != nil {
			w.redundant = 0
		} else if w.redundant == 0 {
			w.redundant = w.now()
		}
	} else if w.redundant == 0 {
		w.missing = err
	}
	isPaused := slices.ContainsFunc(w.clients, func(c *client) bool { return c.isPaused(w.now()) })
	if healthErr != nil || isPaused || w.isUnnamed() || w.missing != nil && w.hasRoom() || changes != w.totalRoleChanges() {
		w.unsettled = w.now()
	}
	return w.now() > w.unsettled+quietTime || w.unsettled > w.Deadline
}

func (w *watch) totalRoleChanges() (n int) {
	for _, changes := range w.roleChanges {
		n += changes
	}
	return n
}

func (w *watch) readShares(ctx context.Context) error {
	shares := map[string]*pb.Share{}
	for _, id := range slices.Sorted(maps.Keys(w.Replicas)) {
		response, err := w.API.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
		if err != nil {
			return err
		}
		s := response.GetShare()
		shares[id] = s
		for _, r := range s.GetReplicas() {
			if old := w.active[s.GetName()]; r.GetState() == string(cairn.RoleActive) && old != r.GetNode() {
				if w.active[s.GetName()] = r.GetNode(); old != "" {
					w.roleChanges[s.GetName()]++
				}
			}
		}
	}
	w.shares = shares
	return nil
}

// hasRoom reports whether the cluster must rebuild. It need not while more than a third of its
// nodes are faulty.
func (c *Cluster) hasRoom() bool {
	victims := map[string]bool{}
	for _, f := range c.faults {
		for _, node := range f.Victims {
			victims[node] = true
		}
	}
	return 3*len(victims) <= c.Nodes && c.Nodes-len(victims) >= slices.Max(slices.Collect(maps.Values(c.Replicas)))
}

func (w *watch) checkRedundancy() error {
	for _, id := range slices.Sorted(maps.Keys(w.shares)) {
		s, usable := w.shares[id], 0
		var states []string
		for _, r := range s.GetReplicas() {
			isLost := slices.Contains(w.down, r.GetNode()) ||
				slices.ContainsFunc(w.faults, func(f Fault) bool { return f.LosesReplicas && slices.Contains(f.Victims, r.GetNode()) })
			if !isLost && r.GetState() != string(cairn.ReplicaOutOfSync) && r.GetFault() == nil {
				usable++
			}
			states = append(states, strings.TrimSpace(r.GetNode()+" "+r.GetState()+" "+r.GetFault().GetMessage()))
		}
		if want := w.Replicas[id]; usable < want {
			return fmt.Errorf("%s has %d of %d usable replicas: %s", s.GetName(), usable, want, strings.Join(states, ", "))
		}
	}
	return nil
}

func (w *watch) updateMetadata(ctx context.Context) error {
	_, err := w.API.Shares().UpdateShare(ctx, &pb.UpdateShareRequest{
		Share: slices.Min(slices.Collect(maps.Keys(w.Replicas))), SetMetadata: map[string]string{"written": w.now().String()},
	})
	return err
}

// checkCreation creates a synchronous volume, and deletes it once it is available.
func (w *watch) checkCreation(ctx context.Context) validate.Verdict {
	name := fmt.Sprint("after-fault-", len(w.faults))
	err := w.retry(ctx, func(ctx context.Context) error {
		response, err := w.API.Shares().GetShare(ctx, &pb.GetShareRequest{Share: "volume/" + name})
		if errors.Is(err, cairn.ErrNotFound) {
			_, err = w.API.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: name, Type: cairn.MirroredType, Protocol: string(cairn.ProtocolNBD), Size: 4 << 20})
		}
		switch s := response.GetShare(); {
		case err != nil:
			return err
		case s.GetStatus() != string(cairn.StatusAvailable) || s.GetHealth() == string(cairn.HealthUnavailable):
			return fmt.Errorf("is %s and %s, with replicas on %s", s.GetStatus(), s.GetHealth(), listNodes(s))
		}
		return nil
	})
	deleteErr := w.retry(ctx, func(ctx context.Context) error {
		if _, err := w.API.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "volume/" + name, Now: true}); !errors.Is(err, cairn.ErrNotFound) {
			return err
		}
		return nil
	})
	verdict := validate.Verdict{Check: "creation works", Looked: 1}
	if err = errors.Join(err, deleteErr); err != nil {
		addViolation(&verdict, "a new volume", "%v", err)
	}
	return verdict
}

func listNodes(s *pb.Share) (nodes []string) {
	for _, r := range s.GetReplicas() {
		nodes = append(nodes, r.GetNode())
	}
	return nodes
}

func addViolation(v *validate.Verdict, subject, format string, args ...any) {
	v.Violations = append(v.Violations, validate.Violation{Subject: subject, Message: fmt.Sprintf(format, args...)})
}

func (w *watch) outcome() Outcome {
	o := Outcome{Pauses: map[string]time.Duration{}, Named: w.named, Condition: w.condition, Redundant: w.redundant, HasRoom: w.hasRoom()}
	served := validate.Verdict{Check: "served again", Looked: len(w.clients)}
	for _, c := range w.clients {
		var err error
		if o.Pauses[c.name], err = c.longestPause(w.now(), w.Deadline); err != nil {
			addViolation(&served, c.name, "%v", err)
		}
	}
	named := validate.Verdict{Check: "status is right", Looked: 1}
	if w.isUnnamed() {
		addViolation(&named, strings.Join(w.fault().Victims, " and "), "is not named")
	}
	for _, resource := range slices.Sorted(maps.Keys(w.blamed)) {
		addViolation(&named, resource, "is healthy, but was reported: %s", w.blamed[resource])
	}
	redundant := validate.Verdict{Check: "redundant again"}
	if o.HasRoom {
		if redundant.Looked = len(w.Replicas); w.missing != nil {
			addViolation(&redundant, "replicas", "%v", w.missing)
		}
	}
	roles := validate.Verdict{Check: "roles are stable", Looked: len(w.Replicas)}
	for _, share := range slices.Sorted(maps.Keys(w.roleChanges)) {
		if o.RoleChanges = max(o.RoleChanges, w.roleChanges[share]); w.roleChanges[share] > maxRoleChanges {
			addViolation(&roles, share, "its active replica has changed %d times", w.roleChanges[share])
		}
	}
	o.Verdicts = []validate.Verdict{served, named, redundant, roles}
	return o
}
