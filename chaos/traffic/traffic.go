package traffic

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Config describes the clients of a run.
type Config struct {
	API      client.Config // client configuration with the addresses of all nodes
	Prefix   string        // prefix of the names of all created resources
	Seed     uint64
	Slots    int      // number of projects with unreplicated shares; two clients each
	Shares   int      // number of shares that receive test data; each has two writing clients
	Replicas int      // number of replicas of each share that receives test data; at least 1
	Zone     string   // zone of the unreplicated shares; "" for any
	Guest    string   // node whose disks get wiped; "" if none
	Sources  []string // local source addresses to use in access rules
	NFS      *NFS     // addresses of an additional NFS share; nil for none
	Volume   bool     // whether to create an additional volume
	// SynchronousVolume adds a volume that is replicated synchronously.
	SynchronousVolume bool
	// UsesNVMe serves that volume over NVMe instead of NBD.
	UsesNVMe bool
	// KeepsReplicas stops clients from promoting, adding and removing the replicas of Shares.
	KeepsReplicas bool
	// FirstRelease restricts clients to the features of the first release, which has no groups.
	FirstRelease bool
	Pause        time.Duration // mean time between two operations of a client
}

// NFS contains the addresses for accessing the NFS share.
type NFS struct {
	Client  string   // this machine's address as the servers see it
	Service string   // the share's floating address, in CIDR notation
	Nodes   []string // the nodes' own addresses
	// IsMirrored gives the share the type mirrored-share, and clients that keep it mounted.
	IsMirrored bool
}

// Traffic manages the clients of a run and the resources that they create.
type Traffic struct {
	*Record
	config      Config
	shares      []*Share
	rules       string // ID of the share whose access rules are changed
	group       string // ID of the group that is written round-robin; "" if none
	shareAdmins []*shareAdmin
	watchers    []*watcher
	runs        []func(ctx context.Context)
	apis        []*client.Client
	endpoints   []Endpoint
	mounts      []*mountedClient // of the mirrored share
	nvme        nvmeHost

	stop    context.CancelFunc
	abandon context.CancelFunc // interrupts the calls of mounts
	running sync.WaitGroup
}

// New creates the shares and their clients, but does not start the clients. If it fails, it removes
// what it has created.
func New(ctx context.Context, cfg Config) (*Traffic, error) {
	t := &Traffic{Record: NewRecord(), config: cfg}
	if err := t.createResourcesAndClients(ctx); err != nil {
		if len(t.apis) > 0 {
			err = errors.Join(err, t.Remove(context.WithoutCancel(ctx)))
		}
		return nil, errors.Join(err, t.Close())
	}
	return t, nil
}

func (t *Traffic) createResourcesAndClients(ctx context.Context) error {
	admin, err := t.dial(t.config.API)
	if err != nil {
		return err
	}
	if err := t.createShares(ctx, admin); err != nil {
		return err
	}
	if !t.config.FirstRelease {
		if err := t.createGroup(ctx, admin); err != nil {
			return err
		}
	}
	for i := range t.config.Slots {
		for range 2 {
			a, err := t.newWorker()
			if err != nil {
				return err
			}
			s := &slotClient{worker: a, project: fmt.Sprintf("%s-slot-%d", t.config.Prefix, i), zone: t.config.Zone, knownIDs: map[string]string{}, knownSnapshots: map[string]snapshots{}}
			t.runs = append(t.runs, s.runRandomOps)
		}
	}
	for i := range 2 {
		if err := t.addKeyValueWorkloads(i == 0); err != nil {
			return err
		}
		if err := t.addEventWatcher(ctx, admin); err != nil {
			return err
		}
	}
	return t.addWriters(ctx)
}

func (t *Traffic) addKeyValueWorkloads(first bool) error {
	allow := model.Set
	if t.config.FirstRelease {
		allow = model.Try
	}
	for _, newWorkload := range []func(a *worker) func(context.Context){
		func(a *worker) func(context.Context) { return a.newShareTypeWorkload(t.config.Prefix) },
		func(a *worker) func(context.Context) { return a.newQuotaWorkload(t.quotaProject()) },
		func(a *worker) func(context.Context) { return a.newJoinTokenWorkload(t.config.Prefix + "-nobody") },
		func(a *worker) func(context.Context) {
			return a.newAccessRuleWorkload(t.rules, t.config.Sources, allow, first)
		},
	} {
		a, err := t.newWorker()
		if err != nil {
			return err
		}
		step := newWorkload(&a)
		t.runs = append(t.runs, func(ctx context.Context) { a.repeatWithPauses(ctx, step) })
	}
	return nil
}

func (t *Traffic) addEventWatcher(ctx context.Context, admin *client.Client) error {
	a, err := t.newWorker()
	if err != nil {
		return err
	}
	resp, err := admin.Events().ListEvents(ctx, &cairnv1.ListEventsRequest{Project: "*", PageSize: 1})
	if err != nil {
		return fmt.Errorf("events: %w", err)
	}
	w := &watcher{worker: a, seen: resp.GetNewest(), stream: model.Stream{Watcher: fmt.Sprintf("watcher %d", a.number), After: resp.GetNewest()}}
	t.watchers, t.runs = append(t.watchers, w), append(t.runs, w.followUntilDone)
	return nil
}

func (t *Traffic) addWriters(ctx context.Context) error {
	for _, share := range t.shares {
		for second := range 2 {
			a, err := t.newWorker()
			if err != nil {
				return err
			}
			w := &writer{worker: a, share: share}
			if share.IsSynchronous || share.IsOnVolume {
				w.pause *= 8 // Each record flushes the volume, which leaves less to lose.
			}
			if share.Protocol == cairn.ProtocolNFS && second == 1 && !share.IsOnVolume {
				w.endpoints = t.directNFSEndpoints(share, nodeProbeTimeout)
			} else if w.endpoints, err = t.Endpoints(ctx, share); err != nil {
				return err
			}
			t.runs = append(t.runs, func(ctx context.Context) { w.repeatWithPauses(ctx, w.writeRecord) })
		}
		if share.IsSynchronous {
			if err := t.addSectorClients(share); err != nil {
				return err
			}
		}
		// In the first release, locks do not survive a restart.
		if share.Protocol == cairn.ProtocolWebDAV && !t.config.FirstRelease {
			if err := t.addEditor(ctx, share); err != nil {
				return err
			}
		}
		a, err := t.newWorker()
		if err != nil {
			return err
		}
		a.pause *= 10
		k := &shareAdmin{worker: a, share: share, replicas: t.config.Replicas, keepsReplicas: t.config.KeepsReplicas}
		t.shareAdmins, t.runs = append(t.shareAdmins, k), append(t.runs, func(ctx context.Context) { k.repeatWithPauses(ctx, k.runRandomOp) })
	}
	return nil
}

// newWorker creates the next client. Every second client uses only one node, so that the history
// includes that node's responses while it is partitioned.
func (t *Traffic) newWorker() (worker, error) {
	number := len(t.apis)
	cfg := t.config.API
	if number%2 == 1 {
		cfg.Addresses, cfg.FixedAddresses = cfg.Addresses[number/2%len(cfg.Addresses):][:1], true
	}
	api, err := t.dial(cfg)
	return worker{
		Record: t.Record, api: api, number: number, random: rand.New(rand.NewPCG(t.config.Seed, uint64(number))), pause: t.config.Pause,
	}, err
}

func (t *Traffic) dial(cfg client.Config) (*client.Client, error) {
	api, err := client.Dial(cfg)
	if err == nil {
		t.apis = append(t.apis, api)
	}
	return api, err
}

// Start starts all clients.
func (t *Traffic) Start(ctx context.Context) {
	ctx, t.abandon = context.WithCancel(ctx)
	calls := ctx
	ctx, t.stop = context.WithCancel(ctx)
	for _, m := range t.mounts {
		t.running.Go(func() { m.run(ctx, calls) })
	}
	for _, run := range t.runs {
		t.running.Go(func() { run(ctx) })
	}
}

// Stop stops all clients. Operations in flight are recorded with an unknown outcome. The
// mounts of the mirrored share finish theirs.
func (t *Traffic) Stop() {
	t.stop()
	defer t.abandon()
	defer time.AfterFunc(finishTimeout, t.abandon).Stop()
	t.running.Wait()
}

// Streams returns the cluster events that each event-watching client received. It first waits until
// those clients have caught up.
func (t *Traffic) Streams(ctx context.Context) ([]model.Stream, error) {
	var streams []model.Stream
	for _, w := range t.watchers {
		if err := w.catchUp(ctx); err != nil {
			return nil, fmt.Errorf("%s: %w", w.stream.Watcher, err)
		}
		streams = append(streams, w.stream)
	}
	return streams, nil
}

// Shares returns the shares to which the clients wrote numbered records.
func (t *Traffic) Shares() []*Share { return t.shares }

// SynchronousVolume returns the volume that is replicated synchronously, or nil.
func (t *Traffic) SynchronousVolume() *Share {
	for _, share := range t.shares {
		if share.IsSynchronous {
			return share
		}
	}
	return nil
}

// AccessRuleShareID returns the ID of the share whose access rules the clients changed.
func (t *Traffic) AccessRuleShareID() string { return t.rules }

// Sources returns the addresses used in access rules.
func (t *Traffic) Sources() []string { return t.config.Sources }

// Snapshots returns the names of the snapshots that a share must still have. Each was reported as
// available, and no client has tried to delete it.
func (t *Traffic) Snapshots(share *Share) []string {
	for _, k := range t.shareAdmins {
		if k.share == share {
			return k.snapshots
		}
	}
	return nil
}

// API returns the administrator's client for all nodes.
func (t *Traffic) API() *client.Client { return t.apis[0] }

// Close closes all connections.
func (t *Traffic) Close() error {
	var errs []error
	for _, api := range t.apis {
		errs = append(errs, api.Close())
	}
	for _, endpoint := range t.endpoints {
		endpoint.Close()
	}
	t.nvme.close()
	for _, m := range t.mounts {
		_ = m.client.Close() // The server may be gone.
	}
	return errors.Join(errs...)
}
