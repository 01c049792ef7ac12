package cairn

// Project describes a tenant. A project needs no such row: it also exists while it has a resource,
// a quota or a user.
type Project struct {
	ID          ProjectID
	DisplayName string // Name for logins, which is unique free text.
	Description string
	Disabled    bool // Whether the roles in the project are suspended.
	// Backups is the backup schedule of the shares and volumes that have none of their own.
	Backups BackupPlan `json:",omitzero" since:"9"`
}

// ImageCacheProject owns the cached Glance images. Only roles in the whole cluster apply to it.
const ImageCacheProject ProjectID = "cairn.image-cache"
