package cairn

// Document is text that a program, such as the OpenStack front end, stores in the cluster. Cairn
// does not interpret it. Kind and ID together identify a document.
type Document struct {
	Kind    string
	ID      string
	Project ProjectID // Empty if the document belongs to the cluster.
	// Owner is the share with which the document is deleted and transferred, or "".
	Owner ShareID
	// Key is unique among the documents of one kind and project, unless it is empty.
	Key  string
	Data string
	// SealedSecret is encrypted by the API server, with a key that is not in the replicated state.
	SealedSecret []byte `json:"-"`
	Version      uint64 // Starts at 1 and increases with every change.
	Creator      string
	CreatedAt    int64
	UpdatedAt    int64 // 0 if the document has never changed.
	// Size is the number of bytes that the document stands for elsewhere, such as in a backup. Only
	// quotas use it.
	Size int64 `json:",omitempty" since:"8"`
	// ReservedFor, unless nil, reserves the volume Owner for a consumer (see AccessRule.Consumer) as
	// long as the document exists. It is "" if the consumer has no name.
	ReservedFor *string `json:",omitempty" since:"9"`
}

// Ref returns a reference to the document.
func (d *Document) Ref() Ref { return Ref{Kind: KindDocument, ID: d.ID, Name: d.Kind + "/" + d.ID} }
