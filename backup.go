package cairn

// BackupPlan specifies when a share is backed up, which backups are retained, and the repository
// that stores them. When and Keep have the same syntax as in Schedule. A share follows the first
// plan that is not zero: its own, its project's, its type's. When is Never in a plan that opts out.
type BackupPlan struct {
	When       string
	Keep       string
	Repository string
}

// BackupResult describes the backup that a task created.
type BackupResult struct {
	ID   string // ID of the backup in its repository.
	At   int64  // Time of the backup's snapshot, in Unix nanoseconds.
	Host string
	Size int64 // Size of the share in bytes.
	// Bytes is the number of bytes read, and Stored the number that were new to the repository.
	// Stored is 0 if the node failed after creating the backup but before reporting it.
	Bytes, Stored int64
	// Omitted describes the files that the backup lacks. It is empty if the backup is complete.
	Omitted string `json:",omitempty" since:"11"`
}

// RestoreSuffix is appended to the name of a share while a backup is being restored into it.
const RestoreSuffix = ".restore"
