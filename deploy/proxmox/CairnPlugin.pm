# The storage type "cairn" for Proxmox VE 8 and 9. It passes each call to `cairn proxmox`, which has
# the logic; see cmd/cairn/internal/proxmox/DESIGN.md in Cairn's source.
package PVE::Storage::Custom::CairnPlugin;

use strict;
use warnings;

use Fcntl qw(O_CREAT O_TRUNC O_WRONLY);
use IO::Select;
use JSON::PP qw(decode_json encode_json);
use List::Util qw(max min);
use POSIX ();
use Time::HiRes qw(clock_gettime CLOCK_MONOTONIC);

use base qw(PVE::Storage::Plugin);

push @PVE::Storage::Plugin::SHARED_STORAGE, 'cairn';

# Timeouts in seconds. Proxmox aborts work under its locks after 60, and may list the disks first.
use constant { STATUS => 1.8, QUERY => 10, LOCKED => 45, CHANGE => 120, ACTIVATE => 750, REVERT => 6 * 3600, COPY => 0 };
use constant KEYRINGS => '/etc/pve/priv/storage';

# Proxmox warns unless a plugin has exactly its version. This one implements 9 to 15.
sub api { return min(PVE::Storage::APIVER(), 15) }

sub type { return 'cairn' }

sub plugindata {
    return {
        content => [{ images => 1, rootdir => 1 }, { images => 1, rootdir => 1 }],
        format => [{ raw => 1 }, 'raw'],
        'sensitive-properties' => { keyring => 1 },
    };
}

sub properties {
    return {
        'cairn-type' => {
            description => 'Cairn type of new disks.',
            type => 'string',
            default => 'mirrored',
        },
        'cairn-protocol' => {
            description => 'Protocol of new disks: nbd or nvme.',
            type => 'string',
            default => 'nbd',
        },
        'cairn-prefix' => {
            description => 'Start of the names of the Cairn volumes. By default, a new and unique one.',
            type => 'string',
            pattern => '[A-Za-z0-9][A-Za-z0-9_-]{0,99}',
        },
    };
}

sub options {
    return {
        'cairn-prefix' => { optional => 1, fixed => 1 },
        map { $_ => { optional => 1 } } qw(cairn-type cairn-protocol keyring content nodes disable bwlimit),
    };
}

my sub untaint { return ($_[0] =~ /\A(.*)\z/s)[0] }

my sub keyring_path { return untaint(KEYRINGS . "/$_[0].cairn") }

my sub prefix {
    my ($storeid, $scfg) = @_;
    return untaint($scfg->{'cairn-prefix'} // die "storage '$storeid' has no cairn-prefix; create it with pvesm add\n");
}

# Starts the program, and returns its process ID and a pipe with its result and messages.
my sub start {
    my ($request, $input, $output) = @_;
    pipe(my $reader, my $writer) or die "cairn: pipe: $!\n";
    my $pid = fork() // die "cairn: fork: $!\n";
    return ($pid, $reader) if $pid;
    eval {
        %ENV = (PATH => '/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin');
        $input or open($input, '<', '/dev/null') or die "/dev/null: $!\n";
        POSIX::dup2(fileno($input), 0);
        POSIX::dup2(fileno($output // $writer), 1);
        POSIX::dup2(fileno($writer), 2);
        no warnings 'exec';
        exec('cairn', 'proxmox', untaint(encode_json($request))) or die "$!\n";
    };
    syswrite($writer, "cairn: cannot be started: $@");
    POSIX::_exit(1);
}

# Returns the last line of a pipe, and logs the others.
my sub read_last_line {
    my ($reader, $timeout) = @_;
    my ($deadline, $text) = (clock_gettime(CLOCK_MONOTONIC) + $timeout, '');
    while (1) {
        my $left = $timeout ? $deadline - clock_gettime(CLOCK_MONOTONIC) : 60;
        die "cairn: no response within $timeout seconds\n" if $left <= 0;
        next if !IO::Select->new($reader)->can_read($left);
        my $count = sysread($reader, $text, 1 << 16, length($text));
        die "cairn: read: $!\n" if !defined($count) && !$!{EINTR};
        return untaint($text) if defined($count) && !$count;
        # The result and the error have a prefix. Notes have none.
        print STDERR $1 while $text =~ s/^(?!cairn: |\{)(.*\n)//m;
    }
}

# Returns what the Proxmox cluster knows about the nodes on which the guest of a disk may run.
my sub cluster_state {
    my ($disk) = @_;
    my $members = PVE::Cluster::get_members() // {};
    my $guests = PVE::Cluster::get_vmlist()->{ids} // {};
    my ($vmid) = ($disk // '') =~ /\A(?:vm|base)-([0-9]+)-/;
    return (
        nodes => PVE::Cluster::get_nodelist(),
        offlineNodes => [grep { !$members->{$_}->{online} } keys %$members],
        guestNode => ($guests->{ $vmid // '' } // {})->{node},
    );
}

# Executes an operation, and returns its result.
my sub call {
    my ($storeid, $scfg, $operation, $timeout, %request) = @_;
    my ($input, $output) = delete @request{qw(input output)};
    defined($request{$_}) and $request{$_} .= '' for qw(disk snapshot guest target);
    my ($pid, $reader) = start({
        operation => $operation,
        timeout => $timeout + 0,
        keyring => keyring_path($storeid),
        prefix => prefix($storeid, $scfg),
        type => '' . ($scfg->{'cairn-type'} // 'mirrored'),
        protocol => '' . ($scfg->{'cairn-protocol'} // 'nbd'),
        cluster_state($request{disk}),
        %request,
    }, $input, $output);
    my $text = eval { read_last_line($reader, $timeout) };
    if (!defined($text)) {
        my $error = $@;
        # A process that waits for a silent device does not end, so this does not wait for long.
        kill('KILL', $pid);
        for (1 .. 5) { last if waitpid($pid, POSIX::WNOHANG); Time::HiRes::sleep(0.01) }
        die $error;
    }
    waitpid($pid, 0);
    die $text || "cairn: $operation failed with status $?\n" if $?;
    return $text eq '' ? undef : decode_json($text)->{result};
}

# Checks a storage with its keyring, and only then stores a new keyring.
my sub configure {
    my ($storeid, $scfg, $keyring, %request) = @_;
    return call($storeid, $scfg, 'check', LOCKED, %request) if !defined($keyring);
    my $path = keyring_path($storeid);
    mkdir(KEYRINGS);
    eval {
        sysopen(my $file, "$path.new", O_WRONLY | O_CREAT | O_TRUNC, 0600) or die "$path.new: $!\n";
        print({$file} $keyring) && close($file) or die "$path.new: $!\n";
        call($storeid, $scfg, 'check', LOCKED, %request, keyring => "$path.new");
        rename("$path.new", $path) or die "$path: $!\n";
    };
    if (my $error = $@) {
        unlink("$path.new");
        die $error;
    }
    return;
}

sub on_add_hook {
    my ($class, $storeid, $scfg, %secrets) = @_;
    die "pass --keyring with the client configuration of a member of a Cairn project\n" if !defined($secrets{keyring});
    if (!defined($scfg->{'cairn-prefix'})) {
        my $bytes;
        open(my $random, '<', '/dev/urandom') or die "/dev/urandom: $!\n";
        sysread($random, $bytes, 4) or die "/dev/urandom: $!\n";
        $scfg->{'cairn-prefix'} = substr($storeid =~ tr/./-/r, 0, 40) . '-' . unpack('H*', $bytes);
    }
    my $all = PVE::Storage::config()->{ids};
    for my $other (grep { $_ ne $storeid } sort keys %$all) {
        die "storage '$other' has the same cairn-prefix, and each would free the other's disks\n"
            if ($all->{$other}->{'cairn-prefix'} // '') eq $scfg->{'cairn-prefix'};
    }
    configure($storeid, $scfg, $secrets{keyring});
    return;
}

sub on_update_hook {
    my ($class, $storeid, $update, %secrets) = @_;
    die "the keyring cannot be deleted\n" if exists($secrets{keyring}) && !defined($secrets{keyring});
    # Other changes, such as disabling the storage, must work while the cluster is down.
    return if !defined($secrets{keyring}) && !grep { defined($update->{$_}) } qw(cairn-type cairn-protocol);
    my $scfg = { %{ PVE::Storage::config()->{ids}->{$storeid} }, %$update };
    configure($storeid, $scfg, $secrets{keyring}, previous => keyring_path($storeid));
    return;
}

sub on_delete_hook {
    my ($class, $storeid, $scfg) = @_;
    unlink(keyring_path($storeid)) or $!{ENOENT} or warn "cannot delete the keyring of '$storeid': $!\n";
    print STDERR "the disks remain in Cairn; to use them again, pass --cairn-prefix $scfg->{'cairn-prefix'} to pvesm add\n"
        if $scfg->{'cairn-prefix'};
    return;
}

sub activate_storage { return 1 }

sub deactivate_storage { return 1 }

sub status {
    my ($class, $storeid, $scfg) = @_;
    my $space = call($storeid, $scfg, 'status', STATUS);
    return ($space->{used} + $space->{available}, $space->{available}, $space->{used}, 1);
}

sub parse_volname {
    my ($class, $volname) = @_;
    my ($name, $kind, $vmid) = $volname =~ /\A((vm|base)-([0-9]+)-[A-Za-z0-9_.-]+)\z/
        or die "unable to parse Cairn volume name '$volname'\n";
    return ('images', $name, $vmid, undef, undef, $kind eq 'base', 'raw');
}

sub path {
    my ($class, $scfg, $volname, $storeid, $snapname) = @_;
    my ($vtype, $name, $vmid) = $class->parse_volname($volname);
    my $path = '/dev/disk/cairn/' . prefix($storeid // 'cairn', $scfg) . ".$name";
    $path .= '@' . (($snapname =~ /\A([\w.-]+)\z/a)[0] // die "illegal snapshot name '$snapname'\n") if $snapname;
    return wantarray ? ($path, $vmid, $vtype) : $path;
}

sub filesystem_path {
    my ($class, $scfg, $volname, $snapname) = @_;
    return $class->path($scfg, $volname, undef, $snapname);
}

sub volume_has_feature {
    my ($class, $scfg, $feature, $storeid, $volname, $snapname) = @_;
    my %features = (
        current => [qw(copy rename snapshot sparseinit template)],
        base => [qw(clone copy sparseinit)],
        snap => [qw(clone copy snapshot)],
    );
    my $kind = $snapname ? 'snap' : ($class->parse_volname($volname))[5] ? 'base' : 'current';
    return (grep { $_ eq $feature } @{ $features{$kind} }) ? 1 : undef;
}

sub list_images {
    my ($class, $storeid, $scfg, $vmid, $vollist) = @_;
    my @images = map { +{ volid => "$storeid:" . delete($_->{name}), format => 'raw', %$_ } } @{ call($storeid, $scfg, 'list', QUERY) };
    my %is_listed = map { $_ => 1 } @{ $vollist // [] };
    return [grep { $vollist ? $is_listed{ $_->{volid} } : !defined($vmid) || $_->{vmid} eq $vmid } @images];
}

sub volume_size_info {
    my ($class, $scfg, $storeid, $volname, $timeout) = @_;
    my $size = call($storeid, $scfg, 'size', max($timeout // 0, QUERY), disk => $volname);
    return wantarray ? ($size, 'raw', $size, undef) : $size;
}

sub alloc_image {
    my ($class, $storeid, $scfg, $vmid, $format, $name, $kib) = @_;
    die "unsupported format '$format'\n" if $format ne 'raw';
    return call($storeid, $scfg, 'allocate', LOCKED, guest => $vmid, target => $name, size => int($kib * 1024));
}

sub clone_image {
    my ($class, $scfg, $storeid, $volname, $vmid, $snapname) = @_;
    return call($storeid, $scfg, 'clone', LOCKED, disk => $volname, snapshot => $snapname, guest => $vmid);
}

sub create_base {
    my ($class, $storeid, $scfg, $volname) = @_;
    return call($storeid, $scfg, 'template', LOCKED, disk => $volname);
}

sub rename_volume {
    my ($class, $scfg, $storeid, $volname, $vmid, $target) = @_;
    $vmid //= ($class->parse_volname($target))[2];
    return "$storeid:" . call($storeid, $scfg, 'rename', LOCKED, disk => $volname, guest => $vmid, target => $target);
}

sub free_image {
    my ($class, $storeid, $scfg, $volname) = @_;
    call($storeid, $scfg, 'free', LOCKED, disk => $volname);
    return undef; # Any other value would be a job for a worker.
}

sub volume_resize {
    my ($class, $scfg, $storeid, $volname, $size, $running, $snapname) = @_;
    die "a snapshot cannot be resized\n" if $snapname;
    return call($storeid, $scfg, 'resize', CHANGE, disk => $volname, size => int($size));
}

sub activate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;
    call($storeid, $scfg, 'activate', ACTIVATE, disk => $volname, snapshot => $snapname);
    return 1;
}

sub deactivate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;
    call($storeid, $scfg, 'deactivate', CHANGE, disk => $volname, snapshot => $snapname);
    return 1;
}

# A read-only snapshot cannot replay its journal, so a container's file system must be frozen.
sub volume_snapshot_needs_fsfreeze { return 1 }

sub volume_snapshot {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    return call($storeid, $scfg, 'snapshot', CHANGE, disk => $volname, snapshot => $snapname);
}

sub volume_snapshot_delete {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    return call($storeid, $scfg, 'delete-snapshot', CHANGE, disk => $volname, snapshot => $snapname);
}

sub volume_rollback_is_possible {
    my ($class, $scfg, $storeid, $volname, $snapname, $blockers) = @_;
    my @newer = @{ call($storeid, $scfg, 'list-blockers', QUERY, disk => $volname, snapshot => $snapname) };
    push @$blockers, @newer if $blockers;
    die "cannot roll back '$volname': a ZFS pool needs these newer snapshots to be deleted first: @newer; delete those that Proxmox does not list with: cairn snapshot delete\n" if @newer;
    return 1;
}

sub volume_snapshot_rollback {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    return call($storeid, $scfg, 'rollback', REVERT, disk => $volname, snapshot => $snapname);
}

sub volume_import_formats {
    my ($class, $scfg, $storeid, $volname, $snapname, $base_snapshot, $with_snapshots) = @_;
    return $with_snapshots || defined($base_snapshot) ? () : ('raw+size');
}

sub volume_export_formats { return shift->volume_import_formats(@_) }

my sub check_stream {
    my ($format, $base_snapshot, $with_snapshots) = @_;
    die "Cairn transfers only the format raw+size, complete and without snapshots\n"
        if $format ne 'raw+size' || $with_snapshots || defined($base_snapshot);
}

sub volume_export {
    my ($class, $scfg, $storeid, $fh, $volname, $format, $snapname, $base_snapshot, $with_snapshots) = @_;
    check_stream($format, $base_snapshot, $with_snapshots);
    return call($storeid, $scfg, 'export', COPY, disk => $volname, snapshot => $snapname, output => $fh);
}

sub volume_import {
    my ($class, $scfg, $storeid, $fh, $volname, $format, $snapname, $base_snapshot, $with_snapshots, $can_rename) = @_;
    check_stream($format, $base_snapshot, $with_snapshots);
    return "$storeid:" . call($storeid, $scfg, 'import', COPY, disk => $volname, canRename => $can_rename ? \1 : \0, input => $fh);
}

1;
