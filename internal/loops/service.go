package loops

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// A check must fail this often in a row to be reported, and pass recoveryChecks times to be cleared.
// A server gets the time for a restart.
const (
	linkChecks     = 2
	serverChecks   = 5
	recoveryChecks = 10
)

// Service holds the checks of one protocol. Either may be nil.
type Service struct {
	// CheckServer returns why the protocol's server could not serve clients.
	CheckServer func() error
	// CheckLinks returns, for each service address, why clients could not reach it. An error means
	// that this is unknown.
	CheckLinks func(context.Context, []netip.Prefix) ([]error, error)
}

// ServiceWatcher checks every second whether the node could serve the shares of which it has a
// replica, if they are replicated or in a share network. It records the results as the loops that
// fsm.View.ServiceChecks names, except LoopPort, which package portcheck runs.
type ServiceWatcher struct {
	Node     cairn.NodeID
	Tracker  *Tracker
	Cluster  Cluster
	Services func() map[cairn.Protocol]Service
	// CheckNetwork is like Service.CheckLinks, for a physical network of share servers. It may be nil.
	CheckNetwork func(physical string) (problem, err error)
	// TimeoutScale multiplies the interval.
	TimeoutScale int

	index  uint64 // log index at which checks was last updated
	checks map[cairn.LoopID]*serviceCheck
}

type serviceCheck struct {
	protocol         cairn.Protocol
	address          netip.Prefix // one of the network's service addresses; only for LoopLink
	physical         string       // set instead of address for share servers
	failures, passes int          // consecutive results
	isFailing        bool
}

// Run checks until ctx is cancelled.
func (w *ServiceWatcher) Run(ctx context.Context) {
	tick := time.NewTicker(time.Second * time.Duration(max(1, w.TimeoutScale)))
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		// A node that is cut off could report its lost link only after the repair.
		if !w.Cluster.LeaseValid() {
			for _, c := range w.checks {
				c.failures = 0
			}
			continue
		}
		services := w.Services()
		if len(services) == 0 && len(w.checks) == 0 && w.CheckNetwork == nil {
			continue
		}
		w.updateChecks(w.Cluster.View())
		w.checkNetworks()
		for protocol, service := range services {
			w.checkService(ctx, protocol, service)
		}
	}
}

// updateChecks selects the checks that the node's replicas need, and ends the others. A failing check
// outlasts the replicas while any share has it, so that no repair brings them back.
func (w *ServiceWatcher) updateChecks(view *fsm.View) {
	if view.Index() == w.index {
		return
	}
	old := w.checks
	w.index, w.checks = view.Index(), make(map[cairn.LoopID]*serviceCheck)
	add := func(share *cairn.Share, id cairn.LoopID) {
		if id.Loop == cairn.LoopPort || w.checks[id] != nil || share.Deleted() {
			return
		}
		if w.checks[id] = old[id]; old[id] == nil {
			w.checks[id] = &serviceCheck{protocol: share.Protocol, isFailing: view.LoopFailure(w.Node, id) != nil}
		}
		w.checks[id].address, w.checks[id].physical = view.ServiceAddress(share.ID), view.PhysicalNetworkOf(share)
	}
	for r := range view.ReplicasOn(w.Node) {
		if share := view.Share(r.Share); share.Network != "" || isReplicated(view, r) {
			for _, id := range view.ServiceChecks(share) {
				add(share, id)
			}
		}
	}
	for failure := range view.LoopFailuresOn(w.Node) {
		if id := failure.ID; w.checks[id] == nil && (id.Loop == cairn.LoopServe || id.Loop == cairn.LoopLink) {
			if share := w.findShareWithCheck(view, id); share != nil {
				add(share, id)
			}
		}
	}
	for id := range old {
		if w.checks[id] != nil {
			continue
		}
		if w.Tracker.RecordResult(id, nil); id.Loop == cairn.LoopLink {
			w.Tracker.RecordResult(observationOf(id), nil)
		}
	}
}

// findShareWithCheck returns a share that has the check and whose protocol the node offers, or nil.
func (w *ServiceWatcher) findShareWithCheck(view *fsm.View, id cairn.LoopID) *cairn.Share {
	services := w.Services()
	for share := range view.Shares("") {
		if _, isOffered := services[share.Protocol]; isOffered && !share.Deleted() && slices.Contains(view.ServiceChecks(share), id) {
			return share
		}
	}
	return nil
}

func isReplicated(view *fsm.View, r *cairn.Replica) bool {
	return r.Role != cairn.RoleActive || len(slices.Collect(view.ReplicasOf(r.Share))) > 1
}

func (w *ServiceWatcher) checkNetworks() {
	for id, c := range w.checks {
		if c.physical == "" || w.CheckNetwork == nil {
			continue
		}
		problem, err := w.CheckNetwork(c.physical)
		w.recordLink(id, problem, err)
	}
}

func (w *ServiceWatcher) checkService(ctx context.Context, protocol cairn.Protocol, service Service) {
	var links []cairn.LoopID
	var addresses []netip.Prefix
	for id, c := range w.checks {
		switch {
		case c.protocol != protocol || c.physical != "":
		case id.Loop == cairn.LoopLink && service.CheckLinks != nil:
			links, addresses = append(links, id), append(addresses, c.address)
		case id.Loop == cairn.LoopServe && service.CheckServer != nil:
			err := service.CheckServer()
			if err != nil {
				err = fmt.Errorf("%s: %w", protocol, err)
			}
			w.record(id, err, serverChecks)
		}
	}
	if len(links) == 0 {
		return
	}
	problems, err := service.CheckLinks(ctx, addresses)
	if err != nil {
		problems = make([]error, len(links))
	}
	for i, id := range links {
		w.recordLink(id, problems[i], err)
	}
}

// recordLink records the state of a link, unless err says why that is unknown. The link then stays
// failed or working, and the error has a loop of its own, which moves no share.
func (w *ServiceWatcher) recordLink(id cairn.LoopID, problem, err error) {
	if err == nil {
		w.record(id, problem, linkChecks)
	} else {
		err = fmt.Errorf("link of %s: %s", id.Instance, cairn.FaultOf(err).Message)
	}
	w.Tracker.RecordResult(observationOf(id), err)
}

func observationOf(link cairn.LoopID) cairn.LoopID {
	return cairn.LoopID{Loop: cairn.LoopObserve, Instance: link.Instance}
}

// record passes a result to the tracker once it is confirmed, so that a flapping link stays failed.
func (w *ServiceWatcher) record(id cairn.LoopID, err error, needed int) {
	c := w.checks[id]
	if err != nil {
		c.failures, c.passes = c.failures+1, 0
		if c.isFailing = c.isFailing || c.failures >= needed; c.isFailing {
			w.Tracker.RecordResult(id, errors.New(cairn.FaultOf(err).Message))
		}
		return
	}
	c.failures, c.passes = 0, c.passes+1
	if c.isFailing = c.isFailing && c.passes < recoveryChecks; !c.isFailing {
		w.Tracker.RecordResult(id, nil)
	}
}
