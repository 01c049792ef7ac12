package resource

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Documents stores values of type T as documents of one kind, such as "cinder.transfer". Members
// can write the documents of their project through Cairn's API, so a value must never grant
// anything. Only administrators can choose an ID.
type Documents[T any] string

// AttachmentKind is the only kind whose documents have an owner.
const AttachmentKind = "cinder.attachment"

// ErrUnreadable means that a document was written through Cairn's API, and is not valid.
var ErrUnreadable = errors.New("was changed outside this API and cannot be read; delete it through Cairn's API")

// Document is a stored value.
type Document[T any] struct {
	*pb.Document
	Value T
}

func (kind Documents[T]) decode(d *pb.Document) (Document[T], error) {
	doc := Document[T]{Document: d}
	// A transfer takes the documents of a volume along, so an owner would let a member put any
	// document into the recipient's project.
	if hasOwner := d.GetOwner() != ""; hasOwner != (kind == AttachmentKind) || json.Unmarshal([]byte(d.GetData()), &doc.Value) != nil {
		return doc, rest.Conflict("%s %s of project %q: %w", kind, d.GetId(), d.GetProject(), ErrUnreadable)
	}
	return doc, nil
}

// Put creates a document if its version is 0, and otherwise replaces that version.
func (kind Documents[T]) Put(r *rest.Request, d *pb.Document, value T) (Document[T], error) {
	data, err := json.Marshal(value)
	if err != nil {
		return Document[T]{}, fmt.Errorf("%s: %w", kind, err)
	}
	d.Kind, d.Data = string(kind), string(data)
	response, err := r.Annotations.PutDocument(r.Context(), &pb.PutDocumentRequest{Document: d})
	if errors.Is(err, cairn.ErrUpgrade) && d.ReservedFor != nil {
		d.ReservedFor = nil // The end of the upgrade derives it from the attachment's data.
		return kind.Put(r, d, value)
	}
	return Document[T]{response.GetDocument(), value}, err
}

// Get returns the document with this ID. With ErrUnreadable, only its value is missing.
func (kind Documents[T]) Get(r *rest.Request, id string) (Document[T], error) {
	if !IsID(id) {
		return Document[T]{}, notFound(string(kind), id)
	}
	response, err := r.Annotations.GetDocument(r.Context(), &pb.GetDocumentRequest{Kind: string(kind), Id: id})
	if err != nil {
		return Document[T]{}, err
	}
	return kind.decode(response.GetDocument())
}

// Update changes a document. It calls change again if another request changed the document first.
func (kind Documents[T]) Update(r *rest.Request, id string, change func(*Document[T]) error) (Document[T], error) {
	for {
		doc, err := kind.Get(r, id)
		if err == nil {
			err = change(&doc)
		}
		if err != nil {
			return doc, err
		}
		if doc, err = kind.Put(r, doc.Document, doc.Value); !errors.Is(err, cairn.ErrStale) {
			return doc, err
		}
	}
}

// Delete removes a document.
func (kind Documents[T]) Delete(r *rest.Request, id string) error {
	if !IsID(id) {
		return notFound(string(kind), id)
	}
	_, err := r.Annotations.DeleteDocument(r.Context(), &pb.DeleteDocumentRequest{Kind: string(kind), Id: id})
	return err
}

// List returns the documents of a project, or of all for rest.AllProjects.
func (kind Documents[T]) List(r *rest.Request, project string) ([]Document[T], error) {
	return kind.list(r, &pb.ListDocumentsRequest{Project: project})
}

// ListOwned returns the documents of a share or volume.
func (kind Documents[T]) ListOwned(r *rest.Request, owner string) ([]Document[T], error) {
	return kind.list(r, &pb.ListDocumentsRequest{Owner: owner})
}

// list omits unreadable documents with a warning. An error would let one member break an
// administrator's list of all projects.
func (kind Documents[T]) list(r *rest.Request, request *pb.ListDocumentsRequest) (docs []Document[T], _ error) {
	stored, err := rest.AllPages(func(token string) (*pb.ListDocumentsResponse, error) {
		request.Kind, request.PageToken = string(kind), token
		return r.Annotations.ListDocuments(r.Context(), request)
	}, (*pb.ListDocumentsResponse).GetDocuments)
	var unreadable error
	for _, d := range stored {
		if doc, err := kind.decode(d); err == nil {
			docs = append(docs, doc)
		} else {
			unreadable = err
		}
	}
	if unreadable != nil {
		r.Warn(fmt.Errorf("%d of %d documents are left out, such as %w", len(stored)-len(docs), len(stored), unreadable))
	}
	return docs, err
}
