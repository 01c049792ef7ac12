package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/manifest"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newExportCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "export", short: "Print types, shares, volumes, groups and quotas as a file for cairn apply", features: withProject | noDeadline,
		long: `Print the types and segment ranges, and a project's quota, share networks, security services, file
server, user groups, shares, volumes, groups, access rules and schedules, as YAML for cairn apply.
--project '*' exports all projects, and the cluster's added pools, protocols, backup repositories and
address ranges. The file contains no data, users, passwords or alerts; cairn volume export copies a
volume's data.`,
		example: "cairn export > web.yaml\ncairn export --project '*' > cluster.yaml",
		run: func(ctx context.Context, r *runner, _ []string) error {
			project, err := r.defaultProject(ctx)
			if err != nil {
				return err
			}
			listing, err := r.fetchResourcesOfProjects(ctx, project)
			if err != nil {
				return err
			}
			if project == manifest.AllProjects {
				if err := r.addClusterToListing(ctx, &listing); err != nil {
					return err
				}
				if err := r.noteOmittedAlerts(ctx); err != nil {
					return err
				}
			}
			data, err := manifest.FromListing(listing).Encode()
			if err != nil {
				return err
			}
			if slices.ContainsFunc(listing.Shares, (*pb.Share).GetServiceAddressAssigned) {
				r.notef("the file omits the service addresses that were assigned from a range; in a new cluster, shares may get other ones")
			}
			if listing.HidesBackups {
				r.notef("the file has no backup schedules of shares and volumes, because only an operator can read them")
			}
			if len(data) > manifest.MaxFileSize {
				r.notef("warning: the limit of cairn apply is %s for each file; split this one between its documents", cairn.FormatSize(manifest.MaxFileSize))
			}
			if _, err := r.Stdout.Write(data); err != nil {
				return fmt.Errorf("stdout: %w", unwrapPathError(err))
			}
			return nil
		},
	})
}

// defaultProject returns the project that applies to requests that specify none. If the client
// configuration has no project, it asks the server.
func (r *runner) defaultProject(ctx context.Context) (string, error) {
	if r.config.Project != "" {
		return r.config.Project, nil
	}
	resp, err := r.GetQuota(ctx, &pb.GetQuotaRequest{})
	return resp.GetQuota().GetProject(), err
}

// fetchResourcesOfProjects fetches the share types, and all resources in the given projects that a
// manifest can declare.
func (r *runner) fetchResourcesOfProjects(ctx context.Context, projects ...string) (manifest.Listing, error) {
	types, err := r.ListTypes(ctx, &pb.ListTypesRequest{})
	if err != nil {
		return manifest.Listing{}, err
	}
	l := manifest.Listing{Types: types.GetTypes()}
	// A node of an earlier release does not know the calls for share networks.
	if l.Ranges, err = r.listSegmentRanges(ctx); err != nil && !errors.Is(err, cairn.ErrNotSupported) {
		return l, err
	}
	// The snapshot schedules of share types normally arrive with each project's schedules. If there
	// is no project, fetch them separately.
	if len(projects) == 0 {
		l.Schedules, err = r.listSchedules(ctx, &pb.ListSchedulesRequest{})
		return l, err
	}
	for _, project := range projects {
		if err := r.addProjectResourcesToListing(ctx, project, &l); err != nil {
			return l, err
		}
	}
	if l.UserGroups, err = r.listUserGroupsOf(ctx, projects); err != nil && !errors.Is(err, cairn.ErrNotSupported) {
		return l, err
	}
	l.Rules, err = r.listRulesByShare(ctx, l.Shares)
	return l, err
}

// listUserGroupsOf returns the user groups of the projects, or of all that the caller can see.
func (r *runner) listUserGroupsOf(ctx context.Context, projects []string) (groups []*pb.UserGroup, err error) {
	if slices.Contains(projects, manifest.AllProjects) {
		all, err := r.listProjects(ctx)
		if err != nil {
			return nil, err
		}
		projects = nil
		for _, p := range all {
			projects = append(projects, p.GetName())
		}
	}
	for _, project := range projects {
		resp, err := r.ListUserGroups(ctx, &pb.ListUserGroupsRequest{Project: project})
		if err != nil {
			return nil, err
		}
		groups = append(groups, resp.GetGroups()...)
	}
	return groups, nil
}

// addClusterToListing adds the pools, settings and address ranges, unless the caller may not read them
// or the server is of an earlier release.
func (r *runner) addClusterToListing(ctx context.Context, l *manifest.Listing) error {
	switch err := r.addSettingsToListing(ctx, l); {
	case errors.Is(err, cairn.ErrDenied):
		r.notef("the file has no pools, protocols, repositories or address ranges, because only an operator can export them")
		return nil
	case errors.Is(err, cairn.ErrNotSupported):
		return nil
	case err != nil:
		return err
	}
	var err error
	if l.AddressRanges, err = r.listAddressRanges(ctx); err != nil && !errors.Is(err, cairn.ErrNotSupported) {
		return err
	}
	return r.addPoolsToListing(ctx, l)
}

// noteOmittedAlerts names the alerts. A file cannot declare them, because their URLs are secret.
func (r *runner) noteOmittedAlerts(ctx context.Context) error {
	names, err := completeAlerts(ctx, r, nil)
	if len(names) > 0 {
		r.notef("the file omits the alerts (%s); in a new cluster, add them again: cairn alert add --help", namelist.Join(names))
	}
	if errors.Is(err, cairn.ErrDenied) || errors.Is(err, cairn.ErrNotSupported) {
		return nil
	}
	return err
}

func (r *runner) addPoolsToListing(ctx context.Context, l *manifest.Listing) error {
	resp, err := r.ListPools(ctx, &pb.ListPoolsRequest{})
	l.Pools = resp.GetPools()
	return err
}

func (r *runner) addSettingsToListing(ctx context.Context, l *manifest.Listing) error {
	resp, err := r.client.Settings().ListSettings(ctx, &pb.ListSettingsRequest{})
	l.Settings = resp.GetSettings()
	return err
}

// addProjectToListing adds a project if it exists. For all projects, it adds those that have a
// backup schedule.
func (r *runner) addProjectToListing(ctx context.Context, project string, l *manifest.Listing) error {
	if project == manifest.AllProjects {
		all, err := r.listProjects(ctx)
		l.Projects = slices.DeleteFunc(all, func(p *pb.Project) bool { return p.GetBackupSchedule() == nil })
		return err
	}
	resp, err := r.client.Projects().GetProject(ctx, &pb.GetProjectRequest{Project: project})
	if err == nil {
		l.Projects = append(l.Projects, resp.GetProject())
	} else if !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	return nil
}

func (r *runner) addProjectResourcesToListing(ctx context.Context, project string, l *manifest.Listing) error {
	if err := r.addProjectToListing(ctx, project, l); err != nil && !errors.Is(err, cairn.ErrNotSupported) {
		return err
	}
	quotas, err := r.listQuotas(ctx, project)
	if err != nil {
		return err
	}
	shares, err := r.listAllSharePages(ctx, &pb.ListSharesRequest{Project: project})
	if err != nil {
		return err
	}
	groups, err := r.listProjectGroups(ctx, project)
	if err != nil {
		return err
	}
	schedules, err := r.listSchedules(ctx, &pb.ListSchedulesRequest{Project: project})
	if err != nil {
		return err
	}
	networks, err := r.listShareNetworks(ctx, project)
	if err != nil && !errors.Is(err, cairn.ErrNotSupported) {
		return err
	}
	services, err := r.listSecurityServices(ctx, project)
	if err != nil && !errors.Is(err, cairn.ErrNotSupported) {
		return err
	}
	l.Networks, l.SecurityServices = append(l.Networks, networks...), append(l.SecurityServices, services...)
	backups, err := r.ListBackupPlans(ctx, &pb.ListBackupPlansRequest{Project: project})
	if errors.Is(err, cairn.ErrDenied) {
		l.HidesBackups = true
	} else if err != nil {
		return err
	}
	l.Quotas, l.Shares, l.Groups = append(l.Quotas, quotas...), append(l.Shares, shares...), append(l.Groups, groups...)
	l.Schedules, l.Backups = append(l.Schedules, schedules...), append(l.Backups, backups.GetPlans()...)
	return nil
}

func (r *runner) listQuotas(ctx context.Context, project string) ([]*pb.Quota, error) {
	if project == manifest.AllProjects {
		resp, err := r.ListQuotas(ctx, &pb.ListQuotasRequest{})
		if errors.Is(err, cairn.ErrDenied) {
			return r.listOwnQuotas(ctx)
		}
		return resp.GetQuotas(), err
	}
	resp, err := r.GetQuota(ctx, &pb.GetQuotaRequest{Project: project})
	return []*pb.Quota{resp.GetQuota()}, err
}

// listOwnQuotas returns the quotas of the projects in which the caller has a role.
func (r *runner) listOwnQuotas(ctx context.Context) ([]*pb.Quota, error) {
	roles, err := r.ListRoles(ctx, &pb.ListRolesRequest{}) // A user's roles fit on one page.
	if err != nil {
		return nil, err
	}
	var quotas []*pb.Quota
	for _, grant := range roles.GetGrants() {
		resp, err := r.GetQuota(ctx, &pb.GetQuotaRequest{Project: grant.GetProject()})
		if err != nil {
			return nil, err
		}
		quotas = append(quotas, resp.GetQuota())
	}
	return quotas, nil
}

// concurrentReads limits how many per-share requests run in parallel. Running them in parallel
// hides network latency.
const concurrentReads = 16

// listRulesByShare returns the access rules of the file shares, keyed by share ID.
func (r *runner) listRulesByShare(ctx context.Context, shares []*pb.Share) (map[string][]*pb.AccessRule, error) {
	var mu sync.Mutex
	rules := map[string][]*pb.AccessRule{}
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(concurrentReads)
	for _, s := range shares {
		if kindOfShare(s) == volumes || s.GetStatus() == string(cairn.StatusDeleting) {
			continue
		}
		calls.Go(func() error {
			resp, err := r.ListAccess(ctx, &pb.ListAccessRequest{Target: &pb.AccessTarget{Share: s.GetId(), Project: s.GetProject()}})
			if errors.Is(err, cairn.ErrNotFound) {
				return &messageError{shareRef(s) + ": was deleted while the project was read; repeat the command", cairn.ErrStale}
			}
			mu.Lock()
			defer mu.Unlock()
			rules[s.GetId()] = resp.GetRules()
			return err
		})
	}
	err := calls.Wait()
	return rules, err
}
