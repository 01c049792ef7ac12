package fault

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/model"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// removeAndRejoin drains the spare node, removes it from the cluster, wipes its disks and joins it
// again. A second machine concurrently tries to join with the same token.
func removeAndRejoin(ctx context.Context, w *World, _ *local.Server, _ *rand.Rand) (Heal, error) {
	spare := w.Cluster.Server(w.Guest)
	heal := func(ctx context.Context) error {
		if spare.Running() {
			return nil
		}
		return w.rejoinWithEmptyDisks(ctx, spare)
	}
	if err := w.drainAndWait(ctx, spare); err != nil {
		return func(context.Context) error { return ensureRunning(spare) }, err
	}
	if err := spare.Kill(); err != nil {
		return heal, err
	}
	return heal, heal(ctx)
}

// drainAndWait drains the spare node and waits until it has no active replica.
func (w *World) drainAndWait(ctx context.Context, spare *local.Server) error {
	if _, err := w.API.Nodes().DrainNode(ctx, &cairnv1.DrainNodeRequest{Node: spare.Name}); err != nil {
		return err
	}
	return local.Await(ctx, "no active replica on "+spare.Name, func(ctx context.Context) (bool, error) {
		shares, err := w.API.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: "*"})
		for _, share := range shares.GetShares() {
			if replicas := share.GetReplicas(); len(replicas) > 0 && replicas[0].GetNode() == spare.Name {
				return false, fmt.Errorf("share %s is at %s", share.GetName(), spare.Name)
			}
		}
		return err == nil, err
	})
}

// rejoinWithEmptyDisks removes the stopped spare node, wipes it, joins it again and starts it. It
// can be retried after a failure at any step.
func (w *World) rejoinWithEmptyDisks(ctx context.Context, spare *local.Server) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	_, err := w.API.Nodes().RemoveNode(ctx, &cairnv1.RemoveNodeRequest{Node: spare.Name, Force: true})
	if err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return fmt.Errorf("remove %s: %w", spare.Name, err)
	}
	if err := w.wipeDisks(ctx, spare); err != nil {
		return err
	}
	if err := w.deleteJoinTokens(ctx, spare.Name); err != nil {
		return err
	}
	resp, err := w.API.Nodes().CreateNodeToken(ctx, &cairnv1.CreateNodeTokenRequest{Name: spare.Name})
	if err != nil {
		return fmt.Errorf("token for %s: %w", spare.Name, err)
	}
	if err := w.raceImpostorToJoin(ctx, spare, resp); err != nil {
		_, deleteErr := w.API.Nodes().DeleteNodeToken(ctx, &cairnv1.DeleteNodeTokenRequest{Id: resp.GetId()})
		return errors.Join(err, deleteErr)
	}
	return spare.Start()
}

func (w *World) wipeDisks(ctx context.Context, spare *local.Server) error {
	w.mu.Lock()
	w.wiped = true
	w.mu.Unlock()
	dirs := []string{spare.DataDir(), spare.PoolDir()}
	if w.Disks != nil { // Only the btrfs tool can delete btrfs snapshots, so mount a new pool instead.
		if err := w.Disks.mountPool(ctx, spare); err != nil {
			return fmt.Errorf("wipe: %w", err)
		}
		dirs = dirs[:1]
	}
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("wipe: %w", err)
		}
		for _, entry := range entries {
			if err := os.RemoveAll(filepath.Join(dir, entry.Name())); err != nil {
				return fmt.Errorf("wipe: %w", err)
			}
		}
	}
	return nil
}

// deleteJoinTokens deletes the node's join tokens that an earlier attempt left behind.
func (w *World) deleteJoinTokens(ctx context.Context, name string) error {
	tokens, err := w.API.Nodes().ListNodeTokens(ctx, &cairnv1.ListNodeTokensRequest{})
	if err != nil {
		return err
	}
	for _, token := range tokens.GetTokens() {
		if token.GetName() != name {
			continue
		}
		if _, err := w.API.Nodes().DeleteNodeToken(ctx, &cairnv1.DeleteNodeTokenRequest{Id: token.GetId()}); err != nil && !errors.Is(err, cairn.ErrNotFound) {
			return err
		}
	}
	return nil
}

// raceImpostorToJoin makes the spare node and an impostor with the same name join concurrently with
// one token. It returns an error if the impostor wins. A retry with a new token can then succeed,
// because the impostor never starts a server.
func (w *World) raceImpostorToJoin(ctx context.Context, spare *local.Server, token *cairnv1.CreateNodeTokenResponse) error {
	impostor, remove, err := spare.Impostor()
	if err != nil {
		return err
	}
	defer func() {
		if err := remove(); err != nil {
			w.Log("impostor: %v", err)
		}
	}()
	var group sync.WaitGroup
	var errs [2]error
	for i, machine := range []*local.Server{spare, impostor} {
		group.Go(func() {
			errs[i] = w.Cluster.Enrol(ctx, machine, token.GetToken())
			w.recordJoin(model.Join{Token: token.GetId(), Machine: machine.Dir, Joined: errs[i] == nil})
		})
	}
	group.Wait()
	if errs[0] != nil {
		return fmt.Errorf("rejoin %s: %w", spare.Name, errs[0])
	}
	return nil
}
