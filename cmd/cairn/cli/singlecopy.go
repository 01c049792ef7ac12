package cli

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// typeLookupTimeout is short, because the advice must not delay the command for long.
const typeLookupTimeout = 2 * time.Second

// noteSingleCopies says in one line which of the new shares are meant to have only one replica.
func (r *runner) noteSingleCopies(ctx context.Context, shares ...*pb.Share) {
	shares = slices.DeleteFunc(slices.Clone(shares), func(s *pb.Share) bool { return len(s.GetReplicas()) != 1 || s.GetDesiredReplicas() > 1 })
	if len(shares) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, typeLookupTimeout)
	defer cancel()
	// Without a response, the note only lacks its advice.
	types, _ := r.ListTypes(ctx, &pb.ListTypesRequest{Read: &pb.Read{Stale: true}})
	var better []string
	for _, s := range shares {
		// No built-in type is encrypted, and a share network restricts the nodes.
		name := types.GetProtectingTypes()[s.GetProtocol()]
		if name != "" && name != s.GetType() && s.GetEncryptionKeyId() == "" && s.GetNetwork() == "" && !slices.Contains(better, name) {
			better = append(better, name)
		}
	}
	note, them := shareRef(shares[0])+": has a single copy, which is lost with its disk", "it"
	if len(shares) > 1 {
		note, them = namelist.Join(mapToStrings(shares, shareRef))+": each has a single copy, which is lost with its disk", "them"
	}
	if len(better) > 0 {
		note += fmt.Sprintf("; type %s would protect %s", namelist.Join(better), them)
	}
	r.notef("%s", note)
}
