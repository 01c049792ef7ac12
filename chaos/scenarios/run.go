package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/fault"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/chaos/nfs"
	"github.com/cairn-storage/cairn/chaos/traffic"
	"github.com/cairn-storage/cairn/chaos/validate"
	"github.com/cairn-storage/cairn/internal/testkit/busyclient"
	"github.com/cairn-storage/cairn/rpc/client"
)

// Config describes a chaos run.
type Config struct {
	Seed     uint64
	Nodes    int           // number of servers to start
	Duration time.Duration // how long the clients run
	Faults   []string      // names of the faults to inject; all supported ones if empty
	NoFaults bool
	// Lasting replaces the planned faults, unless it is zero. Duration is then the deadline of each
	// of its checks.
	Lasting    LastingCase
	Protocols  []string // protocols for writing records; WebDAV is always used
	Dir        string   // existing empty directory for the servers' files
	Executable string   // the cairn binary
	// Earlier is the binary of an earlier release. Servers start with it, and some change version
	// during the run. If it is empty, all servers run Executable.
	Earlier string
	// Isolated indicates that this process runs as root in private network and mount namespaces,
	// which network and disk faults require.
	Isolated bool
	// External is the client configuration of an existing cluster. If it is nil, the run starts its
	// own.
	External *client.Config
	Limits   validate.Limits
	Out      io.Writer // receives progress messages
}

// Result is the outcome of a chaos run.
type Result struct {
	Config   Config
	Plan     []Step
	Cannot   []string // skipped faults and checks, with reasons
	Notes    []string // anomalies that are not violations
	History  model.History
	Final    model.Final
	Verdicts []validate.Verdict
	Began    time.Time
}

// Violations returns the total number of violations in all checks.
func (r Result) Violations() int {
	n := 0
	for _, v := range r.Verdicts {
		n += len(v.Violations)
	}
	return n
}

// run is the state of a chaos run in progress.
type run struct {
	Config
	world   *fault.World
	traffic *traffic.Traffic
	api     client.Config
	result  *Result
	mu      sync.Mutex
	// subvolumes lists the pools' subvolumes for Ganesha. It is nil without NFS.
	subvolumes *nfs.Subvolumes
	// hasMirroredShare is set if SynchronousNFS is both requested and supported.
	hasMirroredShare bool
	// hasPrograms is the same for Programs, which run while a fault lasts.
	hasPrograms bool
	programs    *busyclient.Set
	// duringFaults has the verdicts of the checks that run while a fault lasts.
	duringFaults []validate.Verdict
	// hasLostSums is set if the last scrub has reported blocks of snapshots that no spare can repair.
	hasLostSums bool
}

// overhead is the time allowed for creating, healing and inspecting the cluster, in addition to the
// traffic duration and the convergence timeout. A rolling restart can prolong the traffic by
// healTimeout, and the inspection then reads several times as many snapshots.
const overhead = 15 * time.Minute

// Run executes a chaos run. An error means that the run could not start or finish. Violations by
// the cluster are reported in the result.
func Run(ctx context.Context, cfg Config) (result Result, err error) {
	limit := cfg.Duration + cfg.Limits.Settle + overhead
	if cfg.isLasting() {
		limit += 5 * cfg.Duration // Each of two faults is watched, and then a volume is created and deleted.
	}
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("run: not finished after %s", limit))
	defer cancel()
	r := &run{Config: cfg, result: &Result{Config: cfg, Began: time.Now()}}
	defer func() { err = errors.Join(err, r.close(ctx)) }()
	if err := r.setUpCluster(ctx); err != nil {
		return *r.result, err
	}
	if cfg.isLasting() && !r.canInject(cfg.Lasting.Fault) {
		return *r.result, nil
	}
	if err := r.startCluster(ctx); err != nil {
		return *r.result, err
	}
	if err := r.setUpTraffic(ctx); err != nil {
		return *r.result, err
	}
	injectFaults, err := r.prepareFaults(ctx)
	if err != nil {
		return *r.result, err
	}
	r.traffic.Start(ctx)
	err = injectFaults()
	healed := r.traffic.Now()
	r.traffic.Stop()
	if err != nil {
		return *r.result, err
	}
	if err := r.convergeAndInspect(ctx, healed); err != nil {
		return *r.result, err
	}
	r.computeVerdicts()
	return *r.result, nil
}

func (c Config) isLasting() bool { return c.Lasting != LastingCase{} }

// prepareFaults returns a function that injects the run's faults, and heals them in the end.
func (r *run) prepareFaults(ctx context.Context) (func() error, error) {
	if r.isLasting() {
		checks, err := r.prepareLastingFault(ctx)
		return func() error { return r.runLastingFaults(ctx, checks) }, err
	}
	faults, cannot := r.world.Choose(r.Faults)
	r.result.Cannot = append(r.result.Cannot, cannot...)
	if r.NoFaults {
		faults = nil
	}
	r.result.Plan = Plan(r.Seed, r.Nodes, r.Duration, faults)
	r.logf("%d clients' worth of traffic for %s, %d faults", r.testProjectCount()*2, r.Duration, len(r.result.Plan))
	return func() error {
		if err := r.injectPlannedFaults(ctx); err != nil {
			return err
		}
		return r.checkHealthShowsFault(ctx, faults)
	}, nil
}

func (r *run) logf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	at := time.Since(r.result.Began)
	if r.traffic != nil {
		at = r.traffic.Now()
	}
	fmt.Fprintf(r.Out, "%8.3fs  %s\n", at.Seconds(), fmt.Sprintf(format, args...))
}

func (r *run) recordAnomaly(format string, args ...any) {
	r.logf(format, args...)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.Notes = append(r.result.Notes, fmt.Sprintf(format, args...))
}

// setUpCluster creates the cluster, or selects the external one.
func (r *run) setUpCluster(ctx context.Context) error {
	r.world = &fault.World{Log: r.recordAnomaly}
	overNFS := r.shouldServeNFS(ctx)
	r.hasMirroredShare = overNFS && slices.Contains(r.Protocols, SynchronousNFS)
	r.world.HasOnlyMirroredShare = r.hasMirroredShare && !r.hasSynchronousVolume()
	if r.External != nil {
		r.api = *r.External
		r.result.Cannot = append(r.result.Cannot, "disks and rows, snapshots on disks, diverged data, rules from other addresses: not checked on an existing cluster")
		return nil
	}
	programs := []string{r.Executable}
	if r.Earlier != "" {
		programs = []string{r.Earlier, r.Executable}
	}
	var err error
	config := local.Config{Dir: r.Dir, FirstRelease: r.canRunFirstRelease()}
	if r.isLasting() && r.Nodes >= LastingNodes {
		config.Zones = lastingZones
	}
	if r.Isolated {
		if r.world.Network, err = network.New(ctx, r.Nodes); err != nil {
			return err
		}
		config.Base = netip.MustParseAddr(network.Base)
		for i, program := range programs {
			if programs[i], err = network.Wrap(program, r.Dir, fmt.Sprintf("cairn-in-network-%d", i+1)); err != nil {
				return err
			}
		}
	}
	config.Executable, config.ServesNVMe = programs[0], r.usesNVMe()
	if r.Earlier != "" {
		r.world.Versions = programs
	}
	if overNFS {
		if err := r.setUpClientNetwork(ctx, &config); err != nil {
			return err
		}
	}
	if r.world.Cluster, err = local.New(config); err != nil {
		return err
	}
	for range r.Nodes {
		if _, err := r.world.Cluster.Prepare(); err != nil {
			return err
		}
	}
	if r.Isolated {
		mount := fault.Mount
		if r.hasSynchronousVolume() || r.hasMirroredShare {
			mount = fault.MountForMirrors
		}
		if r.world.Disks, err = mount(ctx, r.world.Cluster.Servers()); err != nil {
			return err
		}
	}
	if overNFS && !r.hasMirroredShare {
		if err := r.publishSubvolumesInMtab(ctx); err != nil {
			return err
		}
		if r.world.Tools, err = fault.InstallToolWrappers(r.world.Cluster.Servers()); err != nil {
			return err
		}
	}
	r.detectClockSupport(ctx)
	if r.Nodes >= 4 && !r.isLasting() {
		r.world.Guest = r.world.Cluster.Servers()[r.Nodes-1].Name
	}
	return nil
}

func (r *run) startCluster(ctx context.Context) (err error) {
	if r.world.Cluster == nil {
		return nil
	}
	if err := r.world.Cluster.Start(ctx, r.Nodes); err != nil {
		return err
	}
	r.api, err = r.world.Cluster.ClientConfig()
	return err
}

// canRunFirstRelease reports whether a server may run release 0.1.0. A synchronous volume needs
// 0.3.0 or later.
func (r *run) canRunFirstRelease() bool { return r.Earlier != "" && !r.hasSynchronousVolume() }

// detectClockSupport enables clock faults if servers can have their own monotonic clocks. Otherwise
// it adds the reason to the result.
func (r *run) detectClockSupport(ctx context.Context) {
	if !r.Isolated {
		return
	}
	if err := local.CheckClocks(ctx); err != nil {
		r.result.Cannot = append(r.result.Cannot, fmt.Sprintf("per-server clocks: %v", err))
		return
	}
	r.world.Clocks = true
}

// sourceCount is the number of client addresses used in access rules.
const sourceCount = 3

func (r *run) testProjectCount() int { return 3 }

func (r *run) replicaCount() int { return min(r.Nodes, 3) }

func (r *run) setUpTraffic(ctx context.Context) error {
	cfg := traffic.Config{
		API: r.api, Prefix: fmt.Sprintf("chaos-%d", r.Seed), Seed: r.Seed, Slots: r.testProjectCount(), Shares: 2, Replicas: r.replicaCount(), Pause: 120 * time.Millisecond,
		NFS: r.nfsTrafficConfig(), Volume: slices.Contains(r.Protocols, string(cairn.ProtocolNBD)), FirstRelease: r.canRunFirstRelease(),
		SynchronousVolume: r.hasSynchronousVolume(), UsesNVMe: r.usesNVMe(),
	}
	if r.isLasting() { // Less load, so that the measured times are not those of a busy processor.
		cfg.Slots, cfg.Shares, cfg.Pause, cfg.KeepsReplicas = 1, 1, 500*time.Millisecond, true
	}
	switch {
	case r.External != nil:
		// For an external cluster, use addresses that are reserved for documentation. No client has
		// them, so the run changes their access rules but cannot test the resulting access.
		cfg.Sources = []string{"192.0.2.1", "192.0.2.2", "192.0.2.3"}
	case r.world.Network != nil:
		var err error
		if cfg.Sources, err = r.world.Network.Sources(ctx, sourceCount); err != nil {
			return err
		}
	default:
		cfg.Sources = []string{"127.9.0.1", "127.9.0.2", "127.9.0.3"}
	}
	if r.world.Guest != "" {
		// Keep unreplicated shares off the node whose disks get wiped.
		cfg.Guest, cfg.Zone = r.world.Guest, r.world.Cluster.Servers()[0].Zone()
	}
	var err error
	if r.traffic, err = traffic.New(ctx, cfg); err != nil {
		return err
	}
	r.world.API = r.traffic.API()
	if volume := r.traffic.SynchronousVolume(); volume != nil {
		r.world.Volume = volume.ID
	}
	return nil
}

// injectPlannedFaults executes the plan. It returns when the run's duration has passed and all
// faults are healed.
func (r *run) injectPlannedFaults(ctx context.Context) error {
	for _, step := range r.result.Plan {
		local.Pause(ctx, step.At-r.traffic.Now())
		first := r.selectFaultTarget(ctx, step.Victim, nil)
		var group sync.WaitGroup
		var errs [2]error
		group.Go(func() { errs[0] = r.injectAndHealFault(ctx, step, first, sleepForStep(step)) })
		if step.With != nil {
			group.Go(func() {
				errs[1] = r.injectAndHealFault(ctx, *step.With, r.selectFaultTarget(ctx, step.With.Victim, first), sleepForStep(*step.With))
			})
		}
		group.Wait()
		if err := errors.Join(errs[:]...); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	local.Pause(ctx, max(r.Duration-r.traffic.Now(), time.Second))
	return ctx.Err()
}

// healTimeout limits one attempt to inject or heal a fault.
const healTimeout = 2 * time.Minute

// sleepForStep returns a function that sleeps for the step's planned duration.
func sleepForStep(step Step) func(context.Context) {
	return func(ctx context.Context) { local.Pause(ctx, step.Hold) }
}

// injectAndHealFault injects one fault and heals it again. In between it calls the hold function,
// which returns when the fault should end.
func (r *run) injectAndHealFault(ctx context.Context, step Step, target *local.Server, hold func(context.Context)) error {
	end, err := r.injectFault(ctx, step, target)
	if err != nil {
		r.recordAnomaly("%s of %s was not fully injected: %v", step.Fault.Name, r.faultTargetName(step.Fault, target), err)
	} else {
		hold(ctx)
	}
	return end()
}

// injectFault injects one fault. The caller must call end, which heals it, even after an error.
func (r *run) injectFault(ctx context.Context, step Step, target *local.Server) (end func() error, err error) {
	f := model.Fault{Kind: step.Fault.Name, Target: r.faultTargetName(step.Fault, target), From: r.traffic.Now()}
	r.logf("%s: %s", f.Target, f.Kind)
	within, cancel := context.WithTimeout(ctx, healTimeout)
	heal, err := step.Fault.Inject(within, r.world, target, newRandom(step.Seed))
	return func() error {
		defer cancel()
		if heal != nil {
			err := local.Await(context.WithoutCancel(ctx), "the end of "+f.Kind+" of "+f.Target, func(ctx context.Context) (bool, error) {
				ctx, cancel := context.WithTimeout(ctx, healTimeout)
				defer cancel()
				err := heal(ctx)
				return err == nil, err
			})
			if err != nil {
				return err
			}
		}
		f.To = r.traffic.Now()
		r.traffic.Fault(f)
		r.logf("%s: %s is over", f.Target, f.Kind)
		return nil
	}, err
}

// faultTargetName returns the name of a fault's target for logs and reports.
func (r *run) faultTargetName(f fault.Fault, victim *local.Server) string {
	switch {
	case f.Needs == fault.NeedsGuest:
		return r.world.Guest
	case victim == nil || f.Most == 0 && !r.isLasting(): // Instantaneous faults affect all servers.
		return model.WholeCluster
	}
	return victim.Name
}

// selectFaultTarget returns the server that the selector v currently designates as a fault's
// target. It avoids the server in the exclude argument, which already has a fault. It returns nil
// for an external cluster.
func (r *run) selectFaultTarget(ctx context.Context, v Victim, exclude *local.Server) *local.Server {
	if r.world.Cluster == nil {
		return nil
	}
	servers := r.world.Cluster.Servers()
	chosen := servers[v.Place]
	switch v.Role {
	case "leader":
		if s := r.findLeader(ctx); s != nil {
			chosen = s
		}
	case "active":
		if s := r.findActiveServer(ctx, v.Place); s != nil {
			chosen = s
		}
	}
	for i := range servers {
		if chosen == exclude {
			chosen = servers[(v.Place+i)%len(servers)]
		}
	}
	return chosen
}

// close releases the run's resources. It removes all test objects from an external cluster, even
// after a failed run.
func (r *run) close(ctx context.Context) error {
	var errs []error
	if r.traffic != nil && r.External != nil {
		errs = append(errs, r.traffic.Remove(context.WithoutCancel(ctx)))
	}
	if r.traffic != nil {
		errs = append(errs, r.traffic.Close())
	}
	if r.world != nil && r.world.Disks != nil {
		r.world.Disks.Heal()
	}
	if r.world != nil && r.world.Cluster != nil {
		errs = append(errs, r.world.Cluster.Close())
	}
	if r.subvolumes != nil { // Stop reading the pools before they are unmounted.
		errs = append(errs, r.subvolumes.Close())
	}
	if r.world != nil && r.world.Disks != nil {
		errs = append(errs, r.world.Disks.Close())
	}
	return errors.Join(errs...)
}

func (r *run) computeVerdicts() {
	r.result.History.Takeovers = extractTakeovers(r.result.Final.Streams, r.traffic.Shares(), r.result.History.Acks)
	r.result.Verdicts = validate.All(withFailedSnapshots(r.result.History, r.result.Final.Streams), r.result.Final, r.Limits)
	r.result.Verdicts = append(r.result.Verdicts, r.checkSynchronousVolume()...)
	r.result.Verdicts = append(r.result.Verdicts, r.checkMirroredShare()...)
	answers := validate.Verdict{Check: "answers", Looked: len(r.result.History.Operations)}
	for _, message := range r.traffic.UnexpectedErrors() {
		answers.Violations = append(answers.Violations, validate.Violation{Subject: "unexpected error", Message: message})
	}
	r.result.Verdicts = append(r.result.Verdicts, answers)
	r.result.Verdicts = append(append(r.result.Verdicts, r.duringFaults...), r.checkForPanics())
}

// checkForPanics searches the servers' logs for panics, fatal errors and data races.
func (r *run) checkForPanics() validate.Verdict {
	v := validate.Verdict{Check: "no panics"}
	if r.world.Cluster == nil {
		return v
	}
	for _, s := range r.world.Cluster.Servers() {
		v.Looked++
		text, err := os.ReadFile(s.Log)
		if err != nil {
			v.Violations = append(v.Violations, validate.Violation{Subject: s.Name, Message: err.Error()})
		}
		for line := range strings.Lines(string(text)) {
			if strings.HasPrefix(line, "panic:") || strings.HasPrefix(line, "fatal error:") || strings.Contains(line, "DATA RACE") {
				v.Violations = append(v.Violations, validate.Violation{Subject: s.Name, Message: strings.TrimSpace(line)})
			}
		}
	}
	return v
}
