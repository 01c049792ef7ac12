package proxmox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ConfigPath returns the client configuration for a request. It is a current copy of the keyring,
// because relays read it again in an outage, when /etc/pve may be unavailable too.
func ConfigPath(ctx context.Context, req Request) (string, error) {
	if req.Operation == "check" { // Relays must not get a keyring that may be rejected.
		return req.Keyring, nil
	}
	keyring, err := os.ReadFile(req.Keyring)
	if err != nil {
		return "", fmt.Errorf("keyring: %w; pass a member's client configuration to pvesm set --keyring", err)
	}
	path := filepath.Join(runDir, req.Prefix+".toml")
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, keyring) {
		return path, nil
	}
	return path, withLock(ctx, filepath.Base(path), func() error { return record.WriteFile(path, keyring, 0o600) })
}

// checkStorage rejects credentials, types and protocols with which the storage would not work, or be unsafe.
func (p *Plugin) checkStorage(ctx context.Context) error {
	account, err := p.API.Accounts().GetAccount(ctx, &pb.GetAccountRequest{})
	if err != nil {
		return err
	}
	if slices.ContainsFunc(account.GetUser().GetRoles(), func(g *pb.Grant) bool {
		return g.GetRole() == string(cairn.UserAdmin) || g.GetRole() == string(cairn.UserOperator)
	}) {
		return fmt.Errorf("keyring: user %s controls the whole cluster; use the client configuration of a project's member: %w", account.GetUser().GetName(), cairn.ErrInvalid)
	}
	if err := p.checkSameProject(); err != nil {
		return err
	}
	found, err := p.API.Types().GetType(ctx, &pb.GetTypeRequest{Name: p.Type, IncludeBuiltIn: true})
	if err != nil {
		return err
	}
	if t := (cairn.ShareType{Specs: found.GetType().GetSpecs()}); t.MultiAttach() {
		return fmt.Errorf("type %s: has multiattach, so two hosts could write to a disk; use another type: %w", p.Type, cairn.ErrInvalid)
	}
	if _, err := p.planVolume(ctx); !errors.Is(err, cairn.ErrQuota) && (p.Previous == "" || !errors.Is(err, cairn.ErrCapacity)) {
		return err
	}
	return nil // A full storage still needs new credentials.
}

// checkSameProject rejects new credentials with which all disks would seem to be gone.
func (p *Plugin) checkSameProject() error {
	if p.Previous == "" {
		return nil
	}
	old, oldErr := client.LoadConfig(p.Previous)
	if errors.Is(oldErr, fs.ErrNotExist) || errors.Is(oldErr, cairn.ErrInvalid) {
		return nil // The new keyring repairs the storage.
	}
	current, err := client.LoadConfig(p.Keyring)
	if err := errors.Join(oldErr, err); err != nil || old.Project == current.Project {
		return err
	}
	return fmt.Errorf("keyring: is for project %q, but the storage's disks are in project %q: %w", current.Project, old.Project, cairn.ErrInvalid)
}

// planVolume returns the volume that the smallest allocation would create.
func (p *Plugin) planVolume(ctx context.Context) (*pb.Share, error) {
	req := p.newCreateRequest("probe", 4096)
	req.Mutation = &pb.Mutation{DryRun: true}
	resp, err := p.API.Shares().CreateShare(ctx, req)
	return resp.GetShare(), err
}

// space is a storage's status. Both values are sizes of disks, without their replicas.
type space struct {
	Used      int64 `json:"used"`
	Available int64 `json:"available"`
}

func (p *Plugin) status(ctx context.Context) (space, error) {
	var (
		queries  sync.WaitGroup
		failures [3]error
		volumes  []*pb.Share
		capacity *pb.GetCapacityResponse
		quota    int64
	)
	queries.Go(func() { volumes, failures[0] = p.listVolumes(ctx) })
	queries.Go(func() {
		capacity, failures[1] = p.API.Quotas().GetCapacity(ctx, &pb.GetCapacityRequest{Type: p.Type, Protocol: string(p.Protocol)})
	})
	queries.Go(func() { quota, failures[2] = p.queryRemainingQuota(ctx) })
	queries.Wait()
	for _, err := range failures {
		if err != nil {
			return space{}, err
		}
	}
	result := space{Available: min(capacity.GetAvailable(), quota)}
	for _, v := range volumes {
		result.Used += v.GetSize()
	}
	return result, nil
}

func (p *Plugin) queryRemainingQuota(ctx context.Context) (int64, error) {
	resp, err := p.API.Quotas().ListLimits(ctx, &pb.ListLimitsRequest{})
	if err != nil {
		return 0, err
	}
	limits := slices.DeleteFunc(resp.GetLimits(), func(l *pb.Limit) bool { return l.GetLimit() == cairn.Unlimited })
	if len(limits) == 0 {
		return cairn.MaxSize, nil
	}
	// The dry run tells the user and the number of replicas, and applies the limits that count objects.
	planned, err := p.planVolume(ctx)
	if errors.Is(err, cairn.ErrQuota) || errors.Is(err, cairn.ErrCapacity) {
		return 0, nil
	}
	return remainingQuota(limits, planned), err
}

// remainingQuota returns the total size of further volumes like the planned one that limits allow.
func remainingQuota(limits []*pb.Limit, planned *pb.Share) int64 {
	remaining := int64(cairn.MaxSize)
	for _, l := range limits {
		if l.GetUser() != "" && l.GetUser() != planned.GetCreator() || l.GetTypeId() != "" && l.GetTypeId() != planned.GetTypeId() {
			continue
		}
		switch left := max(0, l.GetLimit()-l.GetUsed()); cairn.QuotaResource(l.GetResource()) {
		case cairn.QuotaVolumeSize:
			remaining = min(remaining, left/max(1, int64(planned.GetDesiredReplicas())))
		case cairn.QuotaVolumeTotalSize:
			remaining = min(remaining, left)
		}
	}
	return remaining
}
