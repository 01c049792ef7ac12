# usage: perl -T record.pl SOURCE pvesm ARGUMENT...
#        perl -T record.pl SOURCE FUNCTION ARGUMENT...
#
# Runs Proxmox's pvesm, or a function of PVE::Storage, and writes its calls of the plugin to file
# descriptor 3, as lines of JSON. SOURCE contains checkouts of pve-storage and pve-common. The
# arguments of a function omit the configuration; "-" is undef, and [A] is a list.
use strict;
use warnings;

use JSON::PP ();
use Time::HiRes ();

my ($source, $command);

BEGIN {
    ($source, $command, @ARGV) = map { /(.*)/s } @ARGV;
    %ENV = (PATH => '/usr/sbin:/usr/bin:/sbin:/bin');
    unshift @INC, "$source/pve-storage/src", "$source/pve-common/src";
    # These modules are in other packages of Proxmox, and need its cluster or Ceph.
    $INC{"$_.pm"} = __FILE__ for qw(PVE/APIClient/LWP PVE/Cluster PVE/DataCenterConfig PVE/RADOS PVE/RPCEnvironment PVE/RRD PVE/SSHInfo Proxmox/RS/CalendarEvent);
}

package PVE::Cluster {
    use Exporter 'import';
    use PVE::Tools;

    BEGIN { our @EXPORT_OK = qw(cfs_register_file cfs_read_file cfs_write_file cfs_lock_file) }
    my %formats;

    sub cfs_register_file { $formats{ $_[0] } = [@_[1, 2]] }

    sub cfs_read_file {
        my $path = "/etc/pve/$_[0]";
        return $formats{ $_[0] } ? $formats{ $_[0] }[0]->($path, -e $path ? PVE::Tools::file_get_contents($path) : '') : {};
    }

    sub cfs_write_file { PVE::Tools::file_set_contents("/etc/pve/$_[0]", $formats{ $_[0] }[1]->("/etc/pve/$_[0]", $_[1])) }

    sub cfs_lock_file {
        my ($name, $timeout, $code, @arguments) = @_;
        return PVE::Tools::lock_file("/etc/pve/$name.lock", $timeout, sub { PVE::Tools::run_with_timeout(60, $code, @arguments) });
    }

    sub cfs_lock_storage { return cfs_lock_file(@_) }
    sub complete_vmid { return [] }
}

BEGIN { require './cluster.pl' }

package PVE::RPCEnvironment {
    use base 'PVE::RESTEnvironment';

    sub get { return PVE::RESTEnvironment->get() }
    sub check { return 1 }
    sub check_any { return 1 }
}

sub PVE::AccessControl::remove_storage_access { }

use PVE::CLI::pvesm;

{ no warnings; *PVE::CLIHandler::initlog = sub { } } # There is no syslog.

my $plugin = 'PVE::Storage::Custom::CairnPlugin';
my $json = JSON::PP->new->canonical;
open(my $log, '>&=', 3) or die "file descriptor 3: $!\n";
$log->autoflush(1);

our $is_nested;
for my $method (keys %PVE::Storage::Custom::CairnPlugin::) {
    no strict 'refs';
    no warnings 'redefine';
    # Inherited methods are Proxmox's, and the others describe the plugin.
    next if !defined(&{"${plugin}::$method"}) || $method !~ /^(?:path|status|\w*_\w*)$/ || $method =~ /^[A-Z]|json|gettime/;
    my $original = \&{"${plugin}::$method"};
    *{"${plugin}::$method"} = sub {
        return $original->(@_) if $is_nested;
        local $is_nested = 1;
        my @arguments = map { ref($_) =~ /GLOB|IO/ ? '$FILE' : $_ } @_[1 .. $#_];
        my $call = { method => $method, arguments => $json->decode($json->encode(\@arguments)), list => wantarray ? \1 : \0 };
        if ($method =~ /^on_/) {
            my $all = PVE::Storage::config()->{ids};
            $call->{storages} = { map { $_ => $all->{$_} } grep { $all->{$_}{type} eq 'cairn' } keys %$all };
        }
        my $wants_list = wantarray;
        my $start = Time::HiRes::time();
        my @results = eval { $wants_list ? $original->(@_) : scalar($original->(@_)) };
        my $error = $@;
        $call->{prefix} = $_[2]{'cairn-prefix'} if $method eq 'on_add_hook';
        print {$log} $json->encode({ %$call, seconds => Time::HiRes::time() - $start, $error ? (error => "$error") : (results => \@results) }), "\n";
        die $error if $error;
        return $wants_list ? @results : $results[0];
    };
}

if ($command eq 'pvesm') {
    PVE::CLI::pvesm->run_cli_handler();
} else {
    PVE::RPCEnvironment->setup_default_cli_env();
    my $function = PVE::Storage->can($command) or die "PVE::Storage has no function $command\n";
    my $result = $function->(PVE::Storage::config(), map { $_ eq '-' ? undef : /^\[(.*)\]$/ ? [$1] : $_ } @ARGV);
}
