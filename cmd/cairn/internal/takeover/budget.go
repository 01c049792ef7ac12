package takeover

import (
	"cmp"
	"fmt"
	"strconv"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// budget adds up what a plan needs of quotas and pools. The cluster checks each request against the
// current usage only. Without the sums, a dry run would miss that a limit is reached halfway, and a
// volume could be taken over although its snapshots do not fit.
type budget struct {
	limits      map[string][]*allowance // by project
	provisioned map[*pool]int64
}

type allowance struct {
	resource    cairn.QuotaResource
	typeID      string // empty for all types
	limit, used int64
}

func newBudget(s *state, format cairn.Format) *budget {
	b := &budget{limits: map[string][]*allowance{}, provisioned: map[*pool]int64{}}
	for project, q := range s.quotas {
		b.limits[project] = allowancesOf(q, format)
	}
	return b
}

func allowancesOf(q *pb.Quota, format cairn.Format) (all []*allowance) {
	limits, used, own, volumes := q.GetLimits(), q.GetUsage(), cmp.Or(q.GetVolumeLimits(), &pb.VolumeLimits{}), q.GetVolumeUsage()
	for _, a := range []struct {
		shared         allowance
		volumeResource cairn.QuotaResource
		volumeLimit    *int64
		volumeUsed     int64
	}{
		{allowance{cairn.QuotaShares, "", limits.GetShares(), used.GetShares()}, cairn.QuotaVolumes, own.Volumes, volumes.GetShares()},
		{allowance{cairn.QuotaSize, "", limits.GetBytes(), used.GetBytes()}, cairn.QuotaVolumeSize, own.Bytes, volumes.GetBytes()},
		{allowance{cairn.QuotaSnapshots, "", limits.GetSnapshots(), used.GetSnapshots()}, cairn.QuotaVolumeSnapshots, own.Snapshots, volumes.GetSnapshots()},
		{allowance{cairn.QuotaSnapshotSize, "", limits.GetSnapshotBytes(), used.GetSnapshotBytes()}, cairn.QuotaVolumeSnapshotSize, own.SnapshotBytes, volumes.GetSnapshotBytes()},
	} {
		if format == cairn.FormatBlock {
			if a.shared.resource = a.volumeResource; a.volumeLimit != nil {
				a.shared.limit, a.shared.used = *a.volumeLimit, a.volumeUsed
			}
		}
		all = append(all, &a.shared)
	}
	for _, l := range q.GetScopedLimits() {
		if l.GetUser() == "" {
			all = append(all, &allowance{cairn.QuotaResource(l.GetResource()), l.GetTypeId(), l.GetLimit(), l.GetUsed()})
		}
	}
	return all
}

// needsOf returns what a resource and its snapshots add to a project's usage.
func needsOf(r *Resource, format cairn.Format) map[cairn.QuotaResource]int64 {
	n := int64(len(r.Snapshots))
	if format == cairn.FormatBlock {
		return map[cairn.QuotaResource]int64{
			cairn.QuotaVolumes: 1, cairn.QuotaVolumeSize: r.Size, cairn.QuotaVolumeTotalSize: (n + 1) * r.Size,
			cairn.QuotaVolumeSnapshots: n, cairn.QuotaVolumeSnapshotSize: n * r.Size,
		}
	}
	return map[cairn.QuotaResource]int64{
		cairn.QuotaShares: 1, cairn.QuotaSize: r.Size, cairn.QuotaLogicalSize: r.Size, cairn.QuotaSnapshots: n, cairn.QuotaSnapshotSize: n * r.Size,
	}
}

// charge records the needs of a resource, or nothing if one of them exceeds a limit.
func (b *budget) charge(r *Resource, t *pb.ShareType, p *pool) error {
	if sum := p.GetProvisioned() + b.provisioned[p] + r.Size; sum > p.GetProvisionable() {
		return fmt.Errorf("pool %s would have %s provisioned, but allows %s; raise its over_subscription_percent",
			p.GetName(), cairn.FormatSize(sum), cairn.FormatSize(p.GetProvisionable()))
	}
	needs := needsOf(r, cairn.Format(t.GetFormat()))
	var charged []*allowance
	for _, a := range b.limits[r.Project] {
		if needs[a.resource] == 0 || a.limit == cairn.Unlimited || a.typeID != "" && a.typeID != t.GetId() {
			continue
		}
		if sum := a.used + needs[a.resource]; sum > a.limit {
			return fmt.Errorf("project %s would use %s of the quota %s, but the limit is %s; raise it", r.Project, a.format(sum), a.resource, a.format(a.limit))
		}
		charged = append(charged, a)
	}
	for _, a := range charged {
		a.used += needs[a.resource]
	}
	b.provisioned[p] += r.Size
	return nil
}

func (a *allowance) format(n int64) string {
	if a.resource.IsSize() {
		return cairn.FormatSize(n)
	}
	return strconv.FormatInt(n, 10)
}
