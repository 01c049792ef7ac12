package fault

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/network"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func killServer(_ context.Context, _ *World, target *local.Server, _ *rand.Rand) (Heal, error) {
	if err := target.Kill(); err != nil {
		return nil, err
	}
	return func(context.Context) error { return ensureRunning(target) }, nil
}

// ensureRunning starts a server unless it is already running.
func ensureRunning(s *local.Server) error {
	if s.Running() {
		return nil
	}
	return s.Start()
}

func ensureAllRunning(servers []*local.Server) error {
	var errs []error
	for _, s := range servers {
		errs = append(errs, ensureRunning(s))
	}
	return errors.Join(errs...)
}

func pauseServer(_ context.Context, _ *World, target *local.Server, _ *rand.Rand) (Heal, error) {
	if err := target.Signal(syscall.SIGSTOP); err != nil {
		return nil, err
	}
	return func(context.Context) error { return target.Signal(syscall.SIGCONT) }, nil
}

// stopTimeout is how long a server may take to hand its roles over and shut down.
const stopTimeout = 90 * time.Second

func restartAllServers(ctx context.Context, w *World, _ *local.Server, _ *rand.Rand) (Heal, error) {
	servers := w.Cluster.Servers()
	heal := func(context.Context) error { return ensureAllRunning(servers) }
	for _, s := range servers {
		// The healing would take a server that is still stopping for one that runs.
		stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		err := s.Stop(stop)
		cancel()
		if err == nil {
			err = ensureRunning(s)
		}
		if err == nil {
			err = w.Cluster.AwaitUp(ctx, s)
		}
		if err != nil {
			return heal, fmt.Errorf("restart of %s: %w", s.Name, err)
		}
	}
	return heal, nil
}

// switchServerVersion stops or kills a server and selects a random version for its next start. It
// never upgrades the first server: once all servers were upgraded, the cluster would write data
// that earlier versions cannot read.
func switchServerVersion(ctx context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error) {
	program, stop := w.Versions[random.IntN(len(w.Versions))], target.Stop
	if random.IntN(2) == 0 {
		stop = func(context.Context) error { return target.Kill() }
	}
	if target == w.Cluster.Servers()[0] {
		program = w.Versions[0]
	}
	heal := func(context.Context) error { return ensureRunning(target) }
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	if err := stop(ctx); err != nil {
		return heal, err
	}
	target.Use(program)
	return heal, nil
}

// transfers is the number of leadership transfers in one "transfer" fault.
const transfers = 5

func transferLeadership(ctx context.Context, w *World, _ *local.Server, _ *rand.Rand) (Heal, error) {
	for range transfers {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		_, err := w.API.Cluster().TransferLeadership(ctx, &cairnv1.TransferLeadershipRequest{})
		cancel()
		if err != nil {
			// A rejection during an election is expected.
			w.Log("transfer of the leadership: %v", err)
		}
	}
	return noopHeal, nil
}

func drainNode(ctx context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error) {
	name, err := w.nodeName(ctx, target, random)
	if err != nil {
		return nil, err
	}
	heal := func(ctx context.Context) error {
		_, err := w.API.Nodes().DrainNode(ctx, &cairnv1.DrainNodeRequest{Node: name, Undo: true})
		if errors.Is(err, cairn.ErrNotFound) {
			return nil // The node has been removed.
		}
		return err
	}
	_, err = w.API.Nodes().DrainNode(ctx, &cairnv1.DrainNodeRequest{Node: name})
	return heal, err
}

// nodeName returns the target's name, or the name of a random node if the cluster is external.
func (w *World) nodeName(ctx context.Context, target *local.Server, random *rand.Rand) (string, error) {
	if target != nil {
		return target.Name, nil
	}
	resp, err := w.API.Nodes().ListNodes(ctx, &cairnv1.ListNodesRequest{})
	if err != nil {
		return "", err
	}
	return resp.GetNodes()[random.IntN(len(resp.GetNodes()))].GetName(), nil
}

// injectPartition returns an injector that drops the target's outgoing packets (mute), incoming
// packets (deaf), or both.
func injectPartition(mute, deaf bool) func(context.Context, *World, *local.Server, *rand.Rand) (Heal, error) {
	return func(ctx context.Context, w *World, target *local.Server, _ *rand.Rand) (Heal, error) {
		return w.Network.Cut(ctx, network.WiresOf(target.Host, hostsExcept(w.Cluster.Servers(), target), mute, deaf))
	}
}

func injectPacketLoss(ctx context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error) {
	return impairLinks(ctx, w, target, w.Network.Lose, 10+random.IntN(31))
}

func injectLatency(ctx context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error) {
	return impairLinks(ctx, w, target, w.Network.Delay, time.Duration(20+random.IntN(481))*time.Millisecond)
}

// impairLinks degrades the links between the target and every other server, in both directions. For
// each link, the set function applies the given amount of packet loss or latency. Healing resets
// the amount to zero.
func impairLinks[T any](ctx context.Context, w *World, target *local.Server, set func(ctx context.Context, from, to string, amount T) error, amount T) (Heal, error) {
	setAll := func(ctx context.Context, amount T) error {
		for _, other := range w.Cluster.Servers() {
			if other == target {
				continue
			}
			if err := errors.Join(set(ctx, target.Host, other.Host, amount), set(ctx, other.Host, target.Host, amount)); err != nil {
				return err
			}
		}
		return nil
	}
	return func(ctx context.Context) error {
		var zero T
		return setAll(ctx, zero)
	}, setAll(ctx, amount)
}
