# Runs a server, and kills it when the process that started it ends in any way.
# usage: sh -c "$(cat leash.sh)" leash FOLDER COMMAND [ARGUMENT...]
#
# Standard input is a pipe that only the parent process holds open. So it is closed when the parent ends, even by
# SIGKILL. Standard output gets one line, the process id of the server. Standard error gets the output of the server. If
# the parent ends without having stopped the server, the folder FOLDER is removed. FOLDER can be empty. Several servers
# can share a folder.
folder=$1
shift
exec 3<&0
"$@" </dev/null >&2 3<&- &
server=$!
echo "$server"
exec >&2

# `read` returns only when the pipe is closed, because the parent never writes to it.
(read -r _ <&3; kill -KILL "$server"; exit 0) &
watcher=$!
exec 3<&-

wait "$server"
status=$?
kill -TERM "$watcher" 2>/dev/null
# The shell would write "Terminated" into the output of the server.
if wait "$watcher" 2>/dev/null; then
    # The watcher was not stopped, so it has killed the server: the parent is gone.
    if [ -n "$folder" ]; then
        rm -rf -- "$folder"
    fi
fi
exit "$status"
