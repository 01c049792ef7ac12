package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	keyCheckInterval = time.Second
	// rewrapBatch keeps a command below 100 kB.
	rewrapBatch = 500
)

// NewVolumeKey returns a random key for a volume, which the caller passes to the state in a command.
// It must run on the leader, which creates the cluster's first wrapping key if needed.
func (n *Node) NewVolumeKey(ctx context.Context) (cairn.VolumeKey, error) {
	if needsWrappingKey(n.View().Cluster()) {
		n.life.wrapping.Lock()
		err := n.createWrappingKeyIfNeeded(ctx)
		n.life.wrapping.Unlock()
		if err != nil {
			return cairn.VolumeKey{}, err
		}
	}
	current := n.View().WrappingKey()
	if err := n.fetchWrappingKeys(ctx, current); err != nil {
		return cairn.VolumeKey{}, err
	}
	secret := make([]byte, cairn.VolumeKeyBytes)
	rand.Read(secret)
	return n.identity.Keyring().Wrap(current, cairn.VolumeKeyID(uuid.NewString()), secret)
}

// OpenVolumeKey decrypts the key of a volume. It fetches the wrapping key if this node lacks it.
func (n *Node) OpenVolumeKey(ctx context.Context, key cairn.VolumeKey) ([]byte, error) {
	// A rotation may have destroyed the wrapping key of the caller's row.
	if row := n.View().VolumeKey(key.ID); row != nil && !n.identity.Keyring().Has(key.WrappedBy) {
		key = *row
	}
	if err := n.fetchWrappingKeys(ctx, key.WrappedBy); err != nil {
		return nil, fmt.Errorf("volume key %s: %w", key.ID, err)
	}
	return n.identity.Keyring().Unwrap(key)
}

func needsWrappingKey(cluster *cairn.Cluster) bool {
	return cluster.WrappingKey == "" || cluster.WrappingKeyPredatesLock
}

// createWrappingKeyIfNeeded does not wait for the nodes that are down, which fetch the key when they
// return. The caller holds life.wrapping.
func (n *Node) createWrappingKeyIfNeeded(ctx context.Context) error {
	cluster, err := n.committedClusterRecord(ctx)
	if err != nil || !needsWrappingKey(cluster) {
		return err
	}
	up := slices.DeleteFunc(n.keyHolders(), func(node *cairn.Node) bool { return node.State == cairn.NodeDown && node.ID != n.identity.Node })
	return n.replaceWrappingKey(ctx, n.internalCommandMeta(), cluster.WrappingKey, up)
}

// RotateWrappingKey replaces the wrapping key, and returns when all nodes have destroyed the old one.
// It must run on the leader. If it is interrupted after the commit, runKeyring finishes the rotation.
func (n *Node) RotateWrappingKey(ctx context.Context, meta fsm.Meta) error {
	n.life.wrapping.Lock()
	defer n.life.wrapping.Unlock()
	cluster, err := n.committedClusterRecord(ctx)
	if err != nil {
		return err
	}
	if err := n.View().CheckNodesCanRotateKey(); err != nil {
		return err
	}
	if err := n.replaceWrappingKey(ctx, meta, cluster.WrappingKey, n.keyHolders()); err != nil {
		return err
	}
	if err = n.rewrapVolumeKeys(ctx); err == nil {
		// failpoint: rotation-rewrapped
		err = n.sendWrappingKeys(ctx, n.keyHolders(), &peerv1.StoreWrappingKeysRequest{MinIndex: n.View().Index()})
	}
	if err != nil {
		return fmt.Errorf("wrapping key: is replaced, but the old one is not destroyed yet; the nodes keep trying: %w", err)
	}
	return nil
}

// replaceWrappingKey commits a new key only when the nodes have stored it, so that the loss of the
// leader makes no volume unreadable.
func (n *Node) replaceWrappingKey(ctx context.Context, meta fsm.Meta, previous string, nodes []*cairn.Node) error {
	next := identity.NewWrappingKey(previous)
	command := &fsm.SetWrappingKey{Previous: previous, Next: next.ID()}
	if tried := n.machine.DryRun(meta, command); tried.Replayed {
		return nil
	}
	if err := n.checkNodesKnow(command); err != nil {
		return err
	}
	if err := n.sendWrappingKeys(ctx, nodes, &peerv1.StoreWrappingKeysRequest{Keys: keyringToPB(identity.Keyring{next})}); err != nil {
		return fmt.Errorf("wrapping key: is unchanged: %w", err)
	}
	// failpoint: rotation-distributed
	return n.joinErrorAndRejection(n.Apply(ctx, meta, command))
}

// rewrapVolumeKeys wraps all volume keys with the current key. A key that cannot be opened does not
// stop the others.
func (n *Node) rewrapVolumeKeys(ctx context.Context) (unreadable error) {
	view := n.View()
	current := view.WrappingKey()
	if err := n.fetchWrappingKeys(ctx, current); err != nil {
		return err
	}
	var keys []cairn.VolumeKey
	for _, old := range view.UsedWrappingKeys() {
		if old == current {
			continue
		}
		unreadable = cmp.Or(unreadable, n.fetchWrappingKeys(ctx, old))
		ring := n.identity.Keyring()
		for row := range view.VolumeKeysWrappedBy(old) {
			secret, err := ring.Unwrap(*row)
			if err != nil {
				unreadable = cmp.Or(unreadable, err)
				continue
			}
			key, err := ring.Wrap(current, row.ID, secret)
			if err != nil {
				return err
			}
			keys = append(keys, key)
		}
	}
	for batch := range slices.Chunk(keys, rewrapBatch) {
		// failpoint: rotation-rewrapping
		if _, err := n.applyLocally(ctx, &fsm.RewrapVolumeKeys{Keys: batch}); err != nil {
			return err
		}
	}
	return unreadable
}

// runKeyring keeps this node's wrapping keys equal to those that the state needs. A node must have
// them before the failover in which the others are gone.
func (n *Node) runKeyring() {
	if n.identity.IsWitness {
		return
	}
	ticker := time.NewTicker(keyCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-n.life.ctx.Done():
			return
		}
		if n.View().WrappingKey() == "" {
			continue
		}
		if err := n.syncKeyring(n.life.ctx); n.config.SyncedKeys != nil && n.life.ctx.Err() == nil {
			n.config.SyncedKeys(err)
		}
	}
}

func (n *Node) syncKeyring(ctx context.Context) error {
	view := n.View()
	current, used := view.WrappingKey(), view.UsedWrappingKeys()
	err := errors.Join(n.fetchWrappingKeys(ctx, append(used, current)...), n.identity.DestroyWrappingKeys(current, used))
	if n.IsLeader() && n.life.wrapping.TryLock() {
		defer n.life.wrapping.Unlock()
		ctx, cancel := context.WithTimeout(ctx, n.config.Timing.Call)
		defer cancel()
		if needsWrappingKey(view.Cluster()) {
			err = cmp.Or(err, n.createWrappingKeyIfNeeded(ctx))
		}
		err = cmp.Or(err, n.rewrapVolumeKeys(ctx))
	}
	return err
}

// keyHolders returns the nodes that store wrapping keys.
func (n *Node) keyHolders() []*cairn.Node {
	return slices.DeleteFunc(slices.Collect(n.View().StorageNodes()), func(node *cairn.Node) bool { return node.Lost })
}

// fetchWrappingKeys copies the keys with the IDs from other nodes, unless this node has them.
func (n *Node) fetchWrappingKeys(ctx context.Context, ids ...string) error {
	findMissing := func() int {
		return slices.IndexFunc(ids, func(id string) bool { return !n.identity.Keyring().Has(id) })
	}
	if findMissing() < 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, n.config.Timing.Call)
	defer cancel()
	peers := slices.DeleteFunc(n.keyHolders(), func(node *cairn.Node) bool { return node.ID == n.identity.Node })
	err := callAll(peers, func(node *cairn.Node) error {
		conn, err := n.peers.readyConn(ctx, node.ID)
		if err != nil {
			return err
		}
		response, err := peerv1.NewPeerServiceClient(conn).GetWrappingKeys(ctx, &peerv1.GetWrappingKeysRequest{})
		if err != nil {
			return errorFromStatus(err)
		}
		view := n.View()
		if err = n.identity.AddWrappingKeys(keyringFromPB(response.GetKeys()), view.WrappingKey(), view.UsedWrappingKeys()); err != nil {
			return fmt.Errorf("its keys cannot be stored here: %w", err)
		}
		if findMissing() < 0 {
			cancel() // A node that is down must not delay a volume.
		}
		return nil
	})
	switch missing := findMissing(); {
	case missing < 0:
		return nil
	case err != nil:
		return fmt.Errorf("wrapping key %s: node %s lacks it, and cannot copy it from %s: %w", ids[missing], n.identity.Name, err.Error(), cairn.ErrUnavailable)
	default:
		return fmt.Errorf("wrapping key %s: no node has it; the volumes that need it can be restored only from a saved state or a backup: %w", ids[missing], cairn.ErrUnavailable)
	}
}

func (n *Node) sendWrappingKeys(ctx context.Context, nodes []*cairn.Node, request *peerv1.StoreWrappingKeysRequest) error {
	// A node that has just died must not use up the deadline, or the caller never learns its name.
	ctx, cancel := context.WithTimeout(ctx, n.config.Timing.Call)
	defer cancel()
	return callAll(nodes, func(node *cairn.Node) error {
		if node.ID == n.identity.Node {
			return n.storeWrappingKeys(ctx, request)
		}
		conn, err := n.peers.readyConn(ctx, node.ID)
		if err != nil {
			return err
		}
		_, err = peerv1.NewPeerServiceClient(conn).StoreWrappingKeys(ctx, request)
		return errorFromStatus(err)
	})
}

// callAll calls do for all nodes concurrently, and returns the first error in node order.
func callAll(nodes []*cairn.Node, do func(*cairn.Node) error) error {
	failed := make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, node := range nodes {
		calls.Go(func() {
			if err := do(node); err != nil {
				failed[i] = fmt.Errorf("node %s: %w", node.Name, err)
			}
		})
	}
	calls.Wait()
	return cmp.Or(failed...)
}

func (n *Node) storeWrappingKeys(ctx context.Context, request *peerv1.StoreWrappingKeysRequest) error {
	if err := n.engine.WaitApplied(ctx, request.GetMinIndex()); err != nil {
		return err
	}
	view := n.View()
	current, used := view.WrappingKey(), view.UsedWrappingKeys()
	if err := n.identity.AddWrappingKeys(keyringFromPB(request.GetKeys()), current, used); err != nil {
		return err
	}
	return n.identity.DestroyWrappingKeys(current, used)
}

// StoreWrappingKeys implements peerv1.PeerServiceServer.
func (s *peerServer) StoreWrappingKeys(ctx context.Context, request *peerv1.StoreWrappingKeysRequest) (*peerv1.StoreWrappingKeysResponse, error) {
	err := s.authorizeStorageNode(ctx)
	if err == nil {
		err = s.node.storeWrappingKeys(ctx, request)
	}
	if err != nil {
		return nil, errorToStatus(err)
	}
	return &peerv1.StoreWrappingKeysResponse{}, nil
}

// GetWrappingKeys implements peerv1.PeerServiceServer.
func (s *peerServer) GetWrappingKeys(ctx context.Context, _ *peerv1.GetWrappingKeysRequest) (*peerv1.GetWrappingKeysResponse, error) {
	if err := s.authorizeStorageNode(ctx); err != nil {
		return nil, errorToStatus(err)
	}
	return &peerv1.GetWrappingKeysResponse{Keys: keyringToPB(s.node.identity.Keyring())}, nil
}

func keyringToPB(ring identity.Keyring) (keys []*peerv1.WrappingKey) {
	for _, key := range ring {
		keys = append(keys, &peerv1.WrappingKey{Generation: key.Generation, Secret: key.Secret})
	}
	return keys
}

func keyringFromPB(keys []*peerv1.WrappingKey) (ring identity.Keyring) {
	for _, key := range keys {
		ring = append(ring, identity.WrappingKey{Generation: key.GetGeneration(), Secret: key.GetSecret()})
	}
	return ring
}
