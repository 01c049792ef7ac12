package server

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// RepositoryLister is an optional interface of Backups.
type RepositoryLister interface {
	// RepositoryNames returns the repositories in the configuration of the local node.
	RepositoryNames() []string
}

// Limits of a listing of all repositories. Each repository needs a restic process.
const (
	maxConcurrentListings = 4
	maxListingTime        = time.Minute
)

// ListBackups returns the backups in a repository, or in all that the caller may use.
func (s *backupService) ListBackups(ctx context.Context, req *pb.ListBackupsRequest) (*pb.ListBackupsResponse, error) {
	repository := req.GetRepository()
	if repository != "" {
		if err := s.checkRepositoryAccess(callerOf(ctx), repository); err != nil {
			return nil, err
		}
	}
	project, err := callerOf(ctx).resolveProjectOrWildcard(req.GetProject())
	if err != nil {
		return nil, err
	}
	response := &pb.ListBackupsResponse{}
	if repository == "" {
		response, err = s.listAllRepositories(ctx)
	} else {
		response.Backups, response.Warnings, err = s.visibleBackups(ctx, repository)
	}
	if err != nil {
		return nil, err
	}
	response.Backups = slices.DeleteFunc(response.Backups, func(b *pb.Backup) bool { return project != "" && cairn.ProjectID(b.GetProject()) != project })
	return response, nil
}

// listAllRepositories reports an unreadable repository in the response, so that it does not hide
// the backups in the others.
func (s *backupService) listAllRepositories(ctx context.Context) (*pb.ListBackupsResponse, error) {
	names, err := s.usableRepositories(ctx)
	if err != nil {
		return nil, err
	}
	timeout := maxListingTime
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)*3/4) // Leave time for the response.
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	listings := make([]struct {
		backups  []*pb.Backup
		warnings []string
		err      error
	}, len(names))
	var group errgroup.Group
	group.SetLimit(maxConcurrentListings)
	for i, name := range names {
		group.Go(func() error {
			listings[i].backups, listings[i].warnings, listings[i].err = s.visibleBackups(ctx, name)
			return nil
		})
	}
	response, err := &pb.ListBackupsResponse{}, group.Wait()
	for i, listing := range listings {
		if listing.err != nil {
			reason := strings.TrimPrefix(listing.err.Error(), "repository "+names[i]+": ")
			response.UnreadableRepositories = append(response.UnreadableRepositories, names[i])
			response.Warnings = append(response.Warnings, fmt.Sprintf("repository %s: was not listed: %s", names[i], reason))
			continue
		}
		response.Backups = append(response.Backups, listing.backups...)
		response.Warnings = append(response.Warnings, listing.warnings...)
	}
	slices.SortStableFunc(response.Backups, func(a, b *pb.Backup) int { return strings.Compare(a.GetCreatedAt(), b.GetCreatedAt()) })
	return response, err
}

// usableRepositories returns the sorted names of the known repositories that the caller may use.
func (s *backupService) usableRepositories(ctx context.Context) ([]string, error) {
	names := []string{s.cfg.MemberRepository}
	if callerOf(ctx).canUseAllBackups() {
		if lister, ok := s.cfg.Backups.(RepositoryLister); ok {
			names = append(names, lister.RepositoryNames()...)
		}
		// Backups must be listable without a quorum.
		v, err := s.viewForRead(ctx, &pb.Read{Stale: true})
		if err != nil {
			return nil, err
		}
		for share := range v.Shares("") {
			names = append(names, share.Backups.Repository)
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" }), nil
}
