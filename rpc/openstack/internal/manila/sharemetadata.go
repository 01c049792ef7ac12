package manila

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Manila lists the shares that scheduler hints relate under these metadata keys, on both sides. The
// lists are informational: Cairn applies a hint only when it creates the share.
const (
	sameHostKey      = "__affinity_same_host"
	differentHostKey = "__affinity_different_host"
)

func shareMetadataRoutes() []rest.Route {
	return resource.Metadata{Path: "/shares/{share}", Check: checkShareMetadata, Get: getShareMetadata, Change: changeShareMetadata}.Routes()
}

func checkShareMetadata(metadata map[string]string) error {
	return resource.CheckMetadata(metadata, 1, 1023)
}

func getShareMetadata(r *rest.Request) (map[string]string, error) {
	s, err := findVisibleShare(r, r.Param("share"))
	return s.GetMetadata(), err
}

func changeShareMetadata(r *rest.Request, set map[string]string, remove []string) (map[string]string, error) {
	s, err := findShare(r, r.Param("share"))
	if err != nil {
		return nil, err
	}
	// A member's replacement of all metadata retains the affinity keys.
	if r.Param("key") == "" && !r.Caller.Admin {
		remove = slices.DeleteFunc(remove, func(key string) bool { return key == sameHostKey || key == differentHostKey })
	}
	if err := checkAffinityKeys(r, set, remove); err != nil {
		return nil, err
	}
	s, err = resource.UpdateShare(r, s, &pb.UpdateShareRequest{SetMetadata: set, RemoveMetadata: remove})
	return s.GetMetadata(), err
}

func checkAffinityKeys(r *rest.Request, set map[string]string, remove []string) error {
	for _, key := range []string{sameHostKey, differentHostKey} {
		if !r.Caller.Admin && (set[key] != "" || slices.Contains(remove, key)) {
			return rest.Forbidden("metadata key %s: changing it needs the role admin", key)
		}
	}
	return nil
}

// updateAffinityPeers adds a share to the lists of the shares that its own lists name, or removes
// it. The share has already been created or deleted, so a failure must not fail the request.
func updateAffinityPeers(r *rest.Request, s *pb.Share, add bool) {
	for _, key := range []string{sameHostKey, differentHostKey} {
		for id := range strings.SplitSeq(s.GetMetadata()[key], ",") {
			if id == "" {
				continue
			}
			// A member can write the list through Cairn's API, and an administrator may be the
			// caller.
			peer, err := findShare(r, id)
			if err != nil || peer.GetProject() != s.GetProject() {
				continue
			}
			ids := slices.DeleteFunc(strings.Split(peer.GetMetadata()[key], ","), func(id string) bool { return id == "" || id == s.GetId() })
			if add {
				ids = append(ids, s.GetId())
			}
			request := &pb.UpdateShareRequest{RemoveMetadata: []string{key}}
			if len(ids) > 0 {
				request = &pb.UpdateShareRequest{SetMetadata: map[string]string{key: strings.Join(ids, ",")}}
			}
			_, _ = resource.UpdateShare(r, peer, request)
		}
	}
}
