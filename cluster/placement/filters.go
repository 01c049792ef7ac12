package placement

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// firstFilterRejection returns the result of the first filter that rejects the pool, or nil if all
// accept it. Permanent conditions are checked first, so that the reported reason is one that
// waiting or freeing space cannot fix.
func (j *evaluator) firstFilterRejection(c Candidate) *fsm.Misfit {
	for _, f := range filters {
		if m := f(j, c); m != nil {
			return m
		}
	}
	return nil
}

var filters = []func(*evaluator, Candidate) *fsm.Misfit{
	newFilter("pinned", true, checkRequestedPool),
	newFilter("zone", true, checkZone),
	newFilter("anti-affinity", true, checkAntiAffinity),
	newFilter("affinity", true, checkAffinity),
	func(j *evaluator, c Candidate) *fsm.Misfit { return j.Check(c.Node, c.Pool) },
	newFilter("clear", true, checkZeroOnDelete),
	newFilter("size", true, checkMinSize),
	func(j *evaluator, c Candidate) *fsm.Misfit {
		return newPoolRejection("filter", false, j.exprs.rejectionReason(j.Request, c))
	},
	newFilter("maintenance", false, checkMaintenance),
	newFilter("failures", false, checkFailures),
	newFilter("link", false, checkLink),
	newFilter("capacity", false, checkCapacity),
	newFilter("free space", false, checkFreeSpace),
}

// newFilter returns a pool filter. The rule parameter is its name. The check function returns the
// reason for rejecting a pool, or "". Set permanent if waiting or freeing space cannot change a
// rejection.
func newFilter(rule string, permanent bool, check func(Request, Candidate) string) func(*evaluator, Candidate) *fsm.Misfit {
	return func(j *evaluator, c Candidate) *fsm.Misfit {
		return newPoolRejection(rule, permanent, check(j.Request, c))
	}
}

func newPoolRejection(rule string, permanent bool, reason string) *fsm.Misfit {
	if reason == "" {
		return nil
	}
	return &fsm.Misfit{Rule: rule, Never: permanent, Reason: reason}
}

func checkRequestedPool(req Request, c Candidate) string {
	if req.Pool == "" || req.Pool == c.Pool.ID {
		return ""
	}
	_, name := req.Pool.Split()
	return "only pool " + name + " of the requested node may take it"
}

func checkZone(req Request, c Candidate) string {
	if len(req.Zones) > 0 && (c.Node == nil || !slices.Contains(req.Zones, c.Node.Zone)) {
		return "is not in zone " + strings.Join(req.Zones, " or ")
	}
	if req.Zone == "" || c.Node != nil && c.Node.Zone == req.Zone {
		return ""
	}
	if c.Node == nil || c.Node.Zone == "" {
		return "is in no zone, not in " + req.Zone
	}
	return fmt.Sprintf("is in zone %s, not in %s", c.Node.Zone, req.Zone)
}

func checkAntiAffinity(req Request, c Candidate) string {
	if slices.Contains(req.Apart, c.Pool.Node) {
		return "the node already has a replica"
	}
	if c.Pool.ID == req.source {
		return "has the replica now"
	}
	for _, other := range req.Far {
		if slices.Contains(other.Nodes, c.Pool.Node) {
			return "the node has " + other.Name
		}
	}
	return ""
}

func checkAffinity(req Request, c Candidate) string {
	for _, other := range req.Near {
		if !slices.Contains(other.Nodes, c.Pool.Node) {
			return "is not on the node of " + other.Name
		}
	}
	return ""
}

func checkMaintenance(req Request, c Candidate) string {
	if req.avoidsMaintenance && c.Node != nil && c.Node.MaintenanceUntil != 0 {
		return "the node is in maintenance"
	}
	return ""
}

func checkFailures(req Request, c Candidate) string {
	if slices.Contains(req.failing, c.Pool.ID) {
		return "it or its node keeps failing"
	}
	if slices.Contains(req.cannotServe, c.Pool.Node) {
		return "the node could not serve the clients"
	}
	return ""
}

func checkLink(req Request, c Candidate) string {
	if slices.Contains(req.Unreachable, c.Pool.Node) {
		return "the node cannot reach the active replica"
	}
	return ""
}

// checkZeroOnDelete rejects pools that cannot overwrite deleted data, if the share type requires
// overwriting.
func checkZeroOnDelete(req Request, c Candidate) string {
	if req.Type.Specs[cairn.SpecClear] != cairn.ClearZero || c.Pool.Driver == "lvm" && slices.Contains(c.Pool.Capabilities, cairn.CapThick) {
		return ""
	}
	return fmt.Sprintf("does not overwrite deleted data, which %s=%s requires; pools of thick volumes on LVM do", cairn.SpecClear, cairn.ClearZero)
}

// checkMinSize rejects pools that would have to create a file system that is too small. A replica
// that is adopted, cloned or received from the same driver already has its file system.
func checkMinSize(req Request, c Candidate) string {
	hasFileSystem := req.Driver != "" || slices.Contains(req.Needs, cairn.CapAdopt) || slices.Contains(req.Needs, cairn.CapClone)
	minSize := c.Pool.Storage.MinShareSize()
	if hasFileSystem || req.Size == 0 || req.Size >= minSize {
		return ""
	}
	return fmt.Sprintf("a share with %s needs at least %s", c.Pool.Storage.FileSystem, cairn.FormatSize(minSize))
}

// checkCapacity applies Manila's rule for thin pools: provisioned space may exceed the disk's size
// by at most the over-subscription ratio.
func checkCapacity(req Request, c Candidate) string {
	left := c.Pool.Available(c.Provisioned)
	if req.Size <= left {
		return ""
	}
	return fmt.Sprintf("%s of %s left", cairn.FormatSize(left), cairn.FormatSize(c.Pool.Provisionable()))
}

// checkFreeSpace protects the pool's reserved space on disk. A thin replica need not fit into the
// current free space, but a pool that has already used part of its reserve accepts no new replicas.
func checkFreeSpace(req Request, c Candidate) string {
	reserved := c.Pool.Total / 100 * c.Pool.ReservedPercent
	fits := c.Free-req.Incoming > reserved
	if slices.Contains(c.Pool.Capabilities, cairn.CapThick) {
		// An object that is adopted already occupies its space.
		fits = c.Free-reserved >= req.Size || slices.Contains(req.Needs, cairn.CapAdopt)
	}
	if fits && c.Pool.IsFull(c.Free) && !slices.Contains(req.Needs, cairn.CapAdopt) {
		return "is full: " + cairn.FormatSize(c.Free) + " free on disk"
	}
	if c.Free < 0 || fits {
		return ""
	}
	reason := fmt.Sprintf("%s free on disk, %s reserved", cairn.FormatSize(c.Free), cairn.FormatSize(reserved))
	if req.Incoming > 0 {
		reason += ", " + cairn.FormatSize(req.Incoming) + " to copy"
	}
	return reason
}
