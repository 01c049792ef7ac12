package manila

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// deletedKey marks a share with a network that was deleted through this API. In Cairn's recycle bin
// it still holds its network and server, but Manila's clients can neither see nor purge it.
const deletedKey = "openstack/deleted"

const (
	deletionPollInterval = 100 * time.Millisecond
	deletionTimeout      = 20 * time.Second
)

// retryWhileInUse repeats a call while something that is being deleted still holds its resource.
// Cairn's API no longer lists a share that is being purged, so there is nothing else to wait for.
// The call fails when the request is cancelled.
func retryWhileInUse(call func() error) error {
	for start := time.Now(); ; time.Sleep(deletionPollInterval) {
		if err := call(); !errors.Is(err, cairn.ErrInUse) || time.Since(start) > deletionTimeout {
			return err
		}
	}
}

// eraseDeletedShares starts to purge the selected shares of a network from the recycle bin. It
// erases nothing unless all of them were deleted through this API.
func eraseDeletedShares(r *rest.Request, network string, selects func(*pb.Share) bool) error {
	var shares []*pb.Share
	for _, deleted := range []bool{false, true} {
		found, err := resource.ListShares(r, &pb.ListSharesRequest{Network: network, Deleted: deleted})
		if err != nil {
			return err
		}
		shares = append(shares, slices.DeleteFunc(found, func(s *pb.Share) bool { return !selects(s) })...)
	}
	for _, s := range shares {
		switch isBinned := s.GetDeletedAt() != ""; {
		case !isBinned && s.GetStatus() != string(cairn.StatusDeleting):
			return rest.Conflict("has share %s; delete it first", s.GetId())
		case isBinned && (isSoftDeleted(s) || s.GetAnnotations()[deletedKey] == ""):
			return rest.Conflict("has share %s in the recycle bin; erase it first", s.GetId())
		}
	}
	for _, s := range shares {
		if s.GetDeletedAt() == "" {
			continue
		}
		if err := resource.DeleteShare(r, s, &pb.DeleteShareRequest{Now: true}); err != nil && !errors.Is(err, cairn.ErrNotFound) {
			return err
		}
	}
	return nil
}

// findDeletableServers is like findServersIn, but fails if an administrator has to delete one.
func findDeletableServers(r *rest.Request, n *pb.ShareNetwork, subnet string) ([]*pb.ShareServer, error) {
	servers, err := findServersIn(r, n, subnet)
	for _, s := range servers {
		if s.GetManaged() && s.GetStatus() != string(cairn.ServerDeleting) {
			return nil, rest.Conflict("share network %s: has a share server that is not deleted automatically; an administrator can delete it", n.GetId())
		}
	}
	return servers, err
}

// eraseDeletedSharesOf is like eraseDeletedShares, for the shares of some servers of one network.
func eraseDeletedSharesOf(r *rest.Request, servers ...*pb.ShareServer) error {
	if len(servers) == 0 {
		return nil
	}
	err := eraseDeletedShares(r, servers[0].GetNetworkId(), func(share *pb.Share) bool {
		return slices.ContainsFunc(servers, func(s *pb.ShareServer) bool { return s.GetId() == share.GetServerId() })
	})
	if err != nil {
		return fmt.Errorf("share server: %w", err)
	}
	return nil
}

func deleteServers(r *rest.Request, servers ...*pb.ShareServer) error {
	if err := eraseDeletedSharesOf(r, servers...); err != nil {
		return err
	}
	for _, s := range servers {
		err := retryWhileInUse(func() error {
			_, err := r.Servers.DeleteShareServer(r.Context(), &pb.DeleteShareServerRequest{Server: s.GetId()})
			return err
		})
		if err != nil && !errors.Is(err, cairn.ErrNotFound) {
			return rest.Remap(err, http.StatusBadRequest, http.StatusConflict)
		}
	}
	return nil
}

func deleteServer(r *rest.Request) (rest.Response, error) {
	s, err := findServer(r, r.Param("server"))
	if err != nil {
		return rest.Empty(http.StatusAccepted, deleteFailedServer(r, err))
	}
	if err := checkServerStatus(s, http.StatusForbidden, "active", "error"); err != nil {
		return rest.Response{}, err
	}
	return rest.Empty(http.StatusAccepted, deleteServers(r, s))
}

func unmanageServer(r *rest.Request) (rest.Response, error) {
	s, err := findServer(r, r.Param("server"))
	if err != nil {
		return rest.Empty(http.StatusAccepted, deleteFailedServer(r, err))
	}
	// Unmanaging also completes a deletion that cannot reach the directory.
	if s.GetStatus() != string(cairn.ServerDeleting) {
		err = checkServerStatus(s, http.StatusBadRequest, "active", "error", "manage_error", "unmanage_error")
	}
	if err == nil {
		err = eraseDeletedSharesOf(r, s)
	}
	if err == nil {
		err = retryWhileInUse(func() error {
			_, err := r.Servers.UnmanageShareServer(r.Context(), &pb.UnmanageShareServerRequest{Server: s.GetId()})
			return err
		})
	}
	return rest.Empty(http.StatusAccepted, rest.Remap(err, http.StatusConflict, http.StatusBadRequest))
}
