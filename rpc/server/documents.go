package server

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// findDocument reports a document that the caller may not see as not found. Only callers who see
// all projects see the documents of the cluster.
func (c *caller) findDocument(v *fsm.View, kind, id string) (*cairn.Document, error) {
	if d := v.Document(kind, strings.ToLower(id)); d != nil && c.canSee(d.Project) {
		return d, nil
	}
	return nil, fmt.Errorf("document %s of kind %s: %w", quoteTruncated(id), quoteTruncated(kind), cairn.ErrNotFound)
}

// findDocumentOwner finds a share by its ID, also in the recycle bin.
func (c *caller) findDocumentOwner(v *fsm.View, id string) (*cairn.Share, error) {
	if s := v.Share(cairn.ShareID(strings.ToLower(id))); s != nil && c.canSee(s.Project) {
		return s, nil
	}
	return nil, fmt.Errorf("owner %s: %w", quoteTruncated(id), cairn.ErrNotFound)
}

// checkMayChangeDocuments returns an error unless the caller may change the documents of a project,
// or of the cluster if project is "".
func (c *caller) checkMayChangeDocuments(project cairn.ProjectID) error {
	switch {
	case project == "" && c.rights.cluster != cairn.UserAdmin:
		return fmt.Errorf("user %s: a document without a project or an owner needs role admin: %w", c.user.Name, cairn.ErrDenied)
	case roleRank[c.rights.roleIn(project)] < roleRank[cairn.UserMember]:
		return fmt.Errorf("user %s: may not change the documents of project %s: %w", c.user.Name, project, cairn.ErrDenied)
	}
	return nil
}

// documentPB converts a document, with its secret if the caller may change the document.
func (s *Server) documentPB(who *caller, d *cairn.Document) (*pb.Document, error) {
	out := &pb.Document{
		Id: d.ID, Kind: d.Kind, Project: string(d.Project), Owner: string(d.Owner), Key: d.Key, Data: d.Data, Version: d.Version, Size: d.Size,
		Creator: d.Creator, CreatedAt: formatTimestamp(d.CreatedAt), UpdatedAt: formatTimestamp(d.UpdatedAt), ReservedFor: d.ReservedFor,
	}
	if len(d.SealedSecret) == 0 || who.checkMayChangeDocuments(d.Project) != nil {
		return out, nil
	}
	secret, err := seal.Key(s.cfg.AttachmentKey).Open(seal.DocumentSecret, d.Ref().Name, d.SealedSecret)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", d.Ref(), err)
	}
	out.Secret = string(secret)
	return out, nil
}

// parseDocument validates a request's document and seals its secret. It sets neither project nor
// owner.
func (s *Server) parseDocument(d *pb.Document) (row cairn.Document, err error) {
	row = cairn.Document{Kind: d.GetKind(), Key: d.GetKey(), Data: d.GetData(), Version: d.GetVersion(), Size: d.GetSize()}
	if row.ID, err = parseOrGenerateID(cairn.KindDocument, d.GetId()); err != nil {
		return row, err
	}
	err = cmp.Or(cairn.CheckName("document kind", row.Kind), checkBytes("document key", row.Key, fsm.MaxDocumentKey),
		checkBytes("document data", row.Data, fsm.MaxDocumentData), checkBytes("document secret", d.GetSecret(), fsm.MaxDocumentSecret))
	if err != nil {
		return row, err
	}
	row.SealedSecret, err = seal.Key(s.cfg.AttachmentKey).Seal(seal.DocumentSecret, row.Ref().Name, []byte(d.GetSecret()))
	return row, err
}

// setDocumentProject sets the project and owner of the row that a request writes. When the request
// replaces a document, it also copies the fields that do not change.
func (c *caller) setDocumentProject(v *fsm.View, row *cairn.Document, d *pb.Document) (err error) {
	switch {
	case row.Version != 0:
		old, err := c.findDocument(v, row.Kind, d.GetId())
		if err != nil {
			return err
		}
		row.Project, row.Owner, row.Creator, row.CreatedAt = old.Project, old.Owner, old.Creator, old.CreatedAt
	case d.GetId() != "" && c.rights.cluster != cairn.UserAdmin:
		// All projects share the IDs, so a member could take one that another project needs.
		return fmt.Errorf("user %s: choosing the ID of a document needs role admin; omit it: %w", c.user.Name, cairn.ErrDenied)
	case d.GetOwner() != "":
		owner, err := c.findDocumentOwner(v, d.GetOwner())
		if err != nil {
			return err
		}
		row.Project, row.Owner = owner.Project, owner.ID
	case d.GetProject() != "":
		if row.Project, err = c.resolveProject(d.GetProject()); err != nil {
			return err
		}
	}
	return c.checkMayChangeDocuments(row.Project)
}

// PutDocument creates or replaces a document.
func (s *annotationService) PutDocument(ctx context.Context, req *pb.PutDocumentRequest) (*pb.PutDocumentResponse, error) {
	who := callerOf(ctx)
	row, err := s.parseDocument(req.GetDocument())
	if err != nil {
		return nil, err
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			err := who.setDocumentProject(v, &row, req.GetDocument())
			if d := req.GetDocument(); d != nil {
				row.ReservedFor = d.ReservedFor
			}
			return &fsm.PutDocument{Document: row}, err
		},
		replay: func(string) fsm.Command { return &fsm.PutDocument{Document: row} },
	})
	if err != nil {
		return nil, err
	}
	stored := out.view.Document(row.Kind, out.id)
	switch {
	case out.isDryRun && !out.replayed:
		if row.Version++; row.Version == 1 {
			row.Creator, row.CreatedAt = who.creator(), s.nowNanos()
		} else {
			row.UpdatedAt = s.nowNanos()
		}
		stored = &row
	case stored == nil || !who.canSee(stored.Project):
		return nil, objectDeletedError(cairn.KindDocument, out.id)
	}
	document, err := s.documentPB(who, stored)
	return &pb.PutDocumentResponse{Document: document}, err
}

// GetDocument returns one document.
func (s *annotationService) GetDocument(ctx context.Context, req *pb.GetDocumentRequest) (*pb.GetDocumentResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	row, err := callerOf(ctx).findDocument(v, req.GetKind(), req.GetId())
	if err != nil {
		return nil, err
	}
	document, err := s.documentPB(callerOf(ctx), row)
	return &pb.GetDocumentResponse{Document: document}, err
}

// ListDocuments returns a page of the documents of one kind.
func (s *annotationService) ListDocuments(ctx context.Context, req *pb.ListDocumentsRequest) (*pb.ListDocumentsResponse, error) {
	who := callerOf(ctx)
	project, err := who.resolveProjectOrWildcard(req.GetProject())
	if err = cmp.Or(err, cairn.CheckName("document kind", req.GetKind())); err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	from, _ := base64.RawURLEncoding.DecodeString(req.GetPageToken()) // paginate reports an error.
	rows := v.Documents(req.GetKind(), project, string(from))
	if req.GetOwner() != "" {
		owner, err := who.findDocumentOwner(v, req.GetOwner())
		if err != nil {
			return nil, err
		}
		rows = v.DocumentsOf(owner.ID, req.GetKind())
	}
	var failure error
	documents, next, err := paginate(rows, req.GetPageSize(), req.GetPageToken(),
		func(d *cairn.Document) string { return string(d.Project) + "\x00" + d.ID },
		func(d *cairn.Document) *pb.Document {
			document, err := s.documentPB(who, d)
			failure = cmp.Or(failure, err)
			return document
		})
	if err = cmp.Or(err, failure); err != nil {
		return nil, err
	}
	return &pb.ListDocumentsResponse{Documents: documents, NextPageToken: next}, nil
}

// DeleteDocument removes a document.
func (s *annotationService) DeleteDocument(ctx context.Context, req *pb.DeleteDocumentRequest) (*pb.DeleteDocumentResponse, error) {
	cmd := &fsm.DeleteDocument{Kind: req.GetKind(), ID: strings.ToLower(req.GetId()), Version: req.GetVersion()}
	_, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			row, err := callerOf(ctx).findDocument(v, cmd.Kind, cmd.ID)
			if err != nil {
				return nil, err
			}
			cmd.Project = row.Project
			return cmd, callerOf(ctx).checkMayChangeDocuments(row.Project)
		},
		replay: func(string) fsm.Command { return cmd },
	})
	if err != nil {
		return nil, err
	}
	return &pb.DeleteDocumentResponse{}, nil
}
