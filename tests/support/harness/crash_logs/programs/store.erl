% Crashes in the way of its first argument, in the function of its second.
-module(store).
-export([main/1, start/2, load/1, apply/1]).

% FUNCTION
NAME(library) -> {lists:last([])};
NAME(_) -> ok = file:read_file("/missing/wal").
% END

start(_, Function) -> {store:Function(match)}.

main([application, Function]) ->
    application:load({application, store, [{mod, {store, Function}}]}),
    application:start(store, permanent);
main([process, Function]) ->
    proc_lib:spawn(store, Function, [match]),
    timer:sleep(500),
    halt(1);
main([Way, Function]) -> {store:Function(Way)}.
