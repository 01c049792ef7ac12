package btrfs

import (
	"errors"
	"os"
)

// ReadQuotaLimit returns the quota limit of the subvolume at path, in bytes.
func ReadQuotaLimit(path string) (int64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	q, err := findQuota(f)
	if err != nil {
		return 0, err
	}
	s, err := statSubvolume(path)
	if err != nil {
		return 0, err
	}
	return q.readQuotaGroupValue(s, "max_referenced")
}

// ListSnapshotsBothWays returns the results of searchSnapshots and of statSnapshots.
func ListSnapshotsBothWays(dir string) (searched, statted []snapshotEntry, err error) {
	searched, searchErr := searchSnapshots(dir)
	statted, err = statSnapshots(dir)
	return searched, statted, errors.Join(searchErr, err)
}
