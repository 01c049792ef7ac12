package scenarios

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/chaos/internal/lasting"
	"github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/chaos/validate"
	"github.com/cairn-storage/cairn/internal/testkit/busyclient"
)

// Programs is the name in Config.Protocols that adds qemu-io, smbclient and libnfs to a run with a
// lasting fault. It needs SynchronousNFS.
const Programs = "programs"

// shouldRunPrograms reports whether the programs are both requested and supported. If they are
// only requested, the result says why.
func (r *run) shouldRunPrograms() bool {
	if !r.hasMirroredShare || !slices.Contains(r.Protocols, Programs) {
		return false
	}
	err := busyclient.CheckMachine()
	if err != nil {
		r.result.Cannot = append(r.result.Cannot, fmt.Sprintf("%s: %v", Programs, err))
	}
	return err == nil
}

// startPrograms starts the programs on shares of their own, and lets the checks watch them.
func (r *run) startPrograms(ctx context.Context, checks *lasting.Cluster) (err error) {
	first := netip.MustParsePrefix(netip.MustParseAddr(serviceAddress).Next().String() + network.ClientBits)
	r.programs, err = busyclient.Start(ctx, busyclient.Config{Cluster: r.world.Cluster, FirstAddress: first, Dir: r.Dir, Interval: 200 * time.Millisecond})
	if err != nil {
		return err
	}
	for _, c := range r.programs.Clients {
		checks.Replicas[c.Share] = r.replicaCount()
		checks.Clients[c.Name] = func(ctx context.Context) error { return c.AwaitProgress(ctx, 1) }
	}
	return r.programs.AwaitSteadyUse(ctx)
}

// withProgramPauses wraps a watch, and notes the pauses that the programs have measured themselves.
func (r *run) withProgramPauses(watch watchFunc) watchFunc {
	return func(ctx context.Context, f lasting.Fault, inject func() error) (lasting.Outcome, error) {
		if err := r.programs.AwaitSteadyUse(ctx); err != nil {
			return lasting.Outcome{}, err
		}
		for _, c := range r.programs.Clients {
			c.TakePause() // The assignment of roles has paused them too.
		}
		outcome, err := watch(ctx, f, inject)
		for _, c := range r.programs.Clients {
			r.recordAnomaly("%s: its longest completed operation took %s", c.Name, c.TakePause())
		}
		return outcome, err
	}
}

// stopPrograms checks that the programs end without an error, and with their data.
func (r *run) stopPrograms(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, r.Limits.Settle)
	defer cancel()
	verdict := validate.Verdict{Check: "programs finish", Looked: len(r.programs.Clients)}
	if err := r.programs.Stop(limited); err != nil {
		verdict.Violations = []validate.Violation{{Subject: Programs, Message: err.Error()}}
	}
	r.duringFaults = append(r.duringFaults, verdict)
}
