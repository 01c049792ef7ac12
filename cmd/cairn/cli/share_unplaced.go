package cli

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// unplacedView displays the recorded requests that no pool could accept.
var unplacedView = view[*pb.Share]{
	ref: func(s *pb.Share) string {
		return string(shareKindForStorageFormat(s.GetFormat()).kind) + "/" + s.GetId()
	},
	columns: []Column[*pb.Share]{
		{Header: "ID", Cell: func(_ formatter, s *pb.Share) string { return s.GetId() }},
		{Header: "DISPLAY NAME", Cell: func(_ formatter, s *pb.Share) string { return sanitizeLine(s.GetDisplayName()) }},
		{Header: "SIZE", Cell: func(f formatter, s *pb.Share) string { return f.formatSize(s.GetSize()) }},
		{Header: "TYPE", Cell: func(_ formatter, s *pb.Share) string { return s.GetType() }},
		{Header: "AGE", Cell: func(f formatter, s *pb.Share) string { return f.formatAge(s.GetCreatedAt()) }},
		{Header: "REASON", Cell: func(_ formatter, s *pb.Share) string {
			return sanitizeLine(cairn.TrimSentinels(s.GetFault().GetMessage()))
		}},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return s.GetProject() }},
	},
}

func (r *runner) printUnplacedShares(ctx context.Context, n shareKind) error {
	shares, err := r.listAllSharePages(ctx, &pb.ListSharesRequest{Format: string(n.format), Unplaced: true})
	if err != nil {
		return err
	}
	// An older server ignores the field, and lists shares that have data.
	if slices.ContainsFunc(shares, func(s *pb.Share) bool { return len(s.GetReplicas()) > 0 }) {
		return fmt.Errorf("--unplaced: the server is too old for it; upgrade the server: %w", cairn.ErrUpgrade)
	}
	return r.print(unplacedView.newListResult(shares, r.appendProjectName(fmt.Sprintf("no unplaced %ss", n.kind))))
}
