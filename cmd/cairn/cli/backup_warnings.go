package cli

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// scheduleChange is a request that can remove the backup schedule of a type or project.
type scheduleChange interface {
	GetMutation() *pb.Mutation
	GetBackupSchedule() *pb.BackupSchedule
}

// watchBackups returns a function to call after the request. It names the shares whose scheduled
// backups the request has ended.
func (r *runner) watchBackups(ctx context.Context, in scheduleChange) (warn func()) {
	if s := in.GetBackupSchedule(); s == nil || s.GetRepository() != "" || in.GetMutation().GetDryRun() {
		return func() {}
	}
	ended, err := r.listBackedUpShares(ctx)
	return func() {
		var remaining map[string]string
		if len(ended) > 0 {
			remaining, err = r.listBackedUpShares(ctx)
		}
		if err != nil {
			r.notef("warning: cannot check whether scheduled backups end: %s", err)
			return
		}
		maps.DeleteFunc(ended, func(id, _ string) bool { return remaining[id] != "" })
		if len(ended) > 0 {
			r.notef("warning: scheduled backups end for %s", namelist.Join(slices.Sorted(maps.Values(ended))))
		}
	}
}

// listBackedUpShares returns the names of all shares that a schedule backs up, by their IDs.
func (r *runner) listBackedUpShares(ctx context.Context) (map[string]string, error) {
	resp, err := r.ListBackupPlans(ctx, &pb.ListBackupPlansRequest{Project: "*"})
	names := map[string]string{}
	for _, plan := range resp.GetPlans() {
		if plan.GetRepository() != "" {
			names[plan.GetShareId()] = shareNameToRef(plan.GetShare()) + " of project " + plan.GetProject()
		}
	}
	return names, err
}

// warnIfRetypeWouldEndBackups is for dry runs, whose responses have no task with warnings.
func (r *runner) warnIfRetypeWouldEndBackups(ctx context.Context, share *pb.Share, typeName string) {
	if !strings.HasPrefix(share.GetBackupScheduleInheritedFrom(), string(cairn.KindType)+"/") {
		return
	}
	switch resp, err := r.GetType(ctx, &pb.GetTypeRequest{Name: typeName, IncludeBuiltIn: true}); {
	case err != nil:
		r.notef("%s: warning: cannot check whether its scheduled backups would end: %s", shareRef(share), err)
	case resp.GetType().GetBackupSchedule().GetRepository() == "":
		r.notef("%s: warning: its scheduled backups would end, because type %s has no schedule", shareRef(share), typeName)
	}
}
