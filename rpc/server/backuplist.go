package server

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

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
	project, err := callerOf(ctx).resolveMultiProjectList(req.GetProject())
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
	if len(names) == 0 {
		warning := "no backup repository is configured on this node; an administrator can add one"
		if !callerOf(ctx).canUseAllBackups() {
			warning = "backups may exist, but no repository is open to members; an operator can list and restore them"
		}
		return &pb.ListBackupsResponse{Warnings: []string{warning}}, nil
	}
	response := &pb.ListBackupsResponse{}
	for _, listing := range s.listRepositories(ctx, names) {
		if listing.err != nil {
			reason := strings.TrimPrefix(listing.err.Error(), "repository "+listing.name+": ")
			response.UnreadableRepositories = append(response.UnreadableRepositories, listing.name)
			response.Warnings = append(response.Warnings, fmt.Sprintf("repository %s: was not listed: %s", listing.name, reason))
			continue
		}
		response.Backups = append(response.Backups, listing.backups...)
		response.Warnings = append(response.Warnings, listing.warnings...)
	}
	slices.SortStableFunc(response.Backups, func(a, b *pb.Backup) int { return strings.Compare(a.GetCreatedAt(), b.GetCreatedAt()) })
	return response, nil
}

// repositoryListing is the result of reading one repository.
type repositoryListing struct {
	name     string
	backups  []*pb.Backup
	warnings []string
	err      error
}

// listRepositories reads the repositories concurrently, and returns before the call's deadline.
func (s *backupService) listRepositories(ctx context.Context, names []string) []repositoryListing {
	timeout := maxListingTime
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)*3/4) // Leave time for the response.
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	listings, slots := make([]repositoryListing, len(names)), make(chan struct{}, maxConcurrentListings)
	var running sync.WaitGroup
	for i, name := range names {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			backups, warnings, err := s.visibleBackups(ctx, name)
			listings[i] = repositoryListing{name, backups, warnings, err}
		})
	}
	running.Wait()
	return listings
}

// usableRepositories returns the sorted names of the known repositories that the caller may use.
func (s *backupService) usableRepositories(ctx context.Context) ([]string, error) {
	names := []string{s.memberRepository()}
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
			names = append(names, v.BackupPlanOf(share).Repository)
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" }), nil
}
