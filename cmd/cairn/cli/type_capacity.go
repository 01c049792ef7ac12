package cli

import (
	"cmp"
	"context"
	"math"
	"slices"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// typeViewWithCapacity returns the view of cairn type list. Its columns are empty after a stale read.
func typeViewWithCapacity() view[*pb.ShareType] {
	column := func(header string, isWide bool, cell func(formatter, *pb.GetCapacityResponse) string) Column[*pb.ShareType] {
		return Column[*pb.ShareType]{Header: header, Wide: isWide, Cell: func(f formatter, t *pb.ShareType) string {
			if t.GetCapacity() == nil {
				return ""
			}
			return cell(f, t.GetCapacity())
		}}
	}
	v := typeView
	// The description has spaces, so scripts cannot rely on its position.
	i := slices.IndexFunc(v.columns, func(c Column[*pb.ShareType]) bool { return c.Header == "DESCRIPTION" })
	v.columns = slices.Insert(slices.Clone(v.columns), i,
		column("REPLICAS", false, func(_ formatter, c *pb.GetCapacityResponse) string {
			if c.GetReplicas() == 0 {
				return ""
			}
			return formatInt(c.GetReplicas())
		}),
		column("LARGEST", false, func(f formatter, c *pb.GetCapacityResponse) string { return f.formatRoom(c.GetLargest()) }),
		column("ROOM", false, func(f formatter, c *pb.GetCapacityResponse) string { return f.formatRoom(c.GetAvailable()) }))
	v.columns = append(v.columns, column("PROTECTION", true, func(_ formatter, c *pb.GetCapacityResponse) string {
		return sanitizeLine(cmp.Or(c.GetReason(), c.GetProtection()))
	}))
	return v
}

// formatRoom is like formatSize, but rounds down, so that a share of the printed size fits.
func (f formatter) formatRoom(n int64) string {
	if f.exact {
		return f.formatSize(n)
	}
	unit := 1.0
	for float64(n) >= unit*1024 {
		unit *= 1024
	}
	return f.formatSize(int64(math.Floor(float64(n)/unit*100) / 100 * unit))
}

// warnIfTypeDoesNotFit ignores a failed query, because the change of the type has succeeded.
func (r *runner) warnIfTypeDoesNotFit(ctx context.Context, t *pb.ShareType) {
	capacity, err := r.client.Quotas().GetCapacity(ctx, &pb.GetCapacityRequest{Type: t.GetName()})
	if err == nil && capacity.GetReason() != "" {
		r.notef("warning: %s: nothing can be created with it now: %s", typeRef(t), capacity.GetReason())
	}
}
