package cairn

// GroupType is a named class of groups. It restricts the members of its groups.
type GroupType struct {
	ID   GroupTypeID
	Name string
	// DisplayName is free text. If it is nil, clients show Name. The text that they show is unique
	// among the group types of a format.
	DisplayName *string
	Description string
	Format      Format
	// Specs are key-value pairs for programs. Cairn does not interpret them.
	Specs map[string]string
	// ShareTypes lists the IDs of the types that members may have, in order. If it is empty, they
	// may have any type of the format.
	ShareTypes []TypeID
	// Private hides the group type from all projects except those in Projects.
	Private   bool
	Projects  []ProjectID
	CreatedAt int64
}

// Ref returns a reference to the group type.
func (t *GroupType) Ref() Ref { return Ref{Kind: KindGroupType, ID: string(t.ID), Name: t.Name} }
