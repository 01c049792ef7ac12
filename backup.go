package cairn

// BackupResult describes the backup that a task has created.
type BackupResult struct {
	ID   string // in its repository
	At   int64  // when its snapshot was taken, in Unix nanoseconds
	Host string
	Size int64 // of the share
	// Bytes were read, and Stored of them were new to the repository. Stored is 0 if the node
	// failed between the backup and its report.
	Bytes, Stored int64
}
