package server

import (
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// checkMayPublish returns an error if a request makes a share public and the caller is no operator.
// A member may make a share private again.
func (c *caller) checkMayPublish(public bool) error {
	if public && roleRank[c.rights.cluster] < roleRank[cairn.UserOperator] {
		return fmt.Errorf("user %s: making a share or volume public needs role operator or higher: %w", c.user.Name, cairn.ErrDenied)
	}
	return nil
}

// findShareToRead is like findShare, but also finds the public and deleted shares that the request
// asks for. No other method may use it: a public share grants nothing but its record.
func (c *caller) findShareToRead(v *fsm.View, req *pb.GetShareRequest) (*cairn.Share, error) {
	share, err := c.findShare(v, req.GetShare(), req.GetProject())
	if !errors.Is(err, cairn.ErrNotFound) {
		return share, err
	}
	switch s := v.Share(cairn.ShareID(strings.ToLower(req.GetShare()))); {
	case s == nil:
	case req.GetPublic() && s.IsPublished(), req.GetDeleted() && c.canSee(s.Project) && s.Status == cairn.StatusAvailable:
		return s, nil
	}
	return nil, err
}

// hideForeignNetwork removes from another project's public share whatever describes its network:
// names, addresses, and the messages of faults, which may quote them.
func (c *caller) hideForeignNetwork(s *pb.Share) *pb.Share {
	if s.GetNetworkId() == "" || c.canSee(cairn.ProjectID(s.GetProject())) {
		return s
	}
	s.Network, s.NetworkId, s.Server, s.ServerId = "", "", "", ""
	s.Locations, s.Fault, s.Conditions, s.Task, s.Move = nil, nil, nil, nil, nil
	for _, r := range s.GetReplicas() {
		r.Locations, r.Fault = nil, nil
	}
	return s
}

// withPublicShares adds the public shares of other projects to the shares of a project, and retains
// the order by project and name.
func withPublicShares(v *fsm.View, project cairn.ProjectID, own iter.Seq[*cairn.Share]) iter.Seq[*cairn.Share] {
	return func(yield func(*cairn.Share) bool) {
		for _, part := range []iter.Seq[*cairn.Share]{
			filter(v.PublicShares(), func(s *cairn.Share) bool { return s.Project < project }),
			own,
			filter(v.PublicShares(), func(s *cairn.Share) bool { return s.Project > project }),
		} {
			for share := range part {
				if !yield(share) {
					return
				}
			}
		}
	}
}
