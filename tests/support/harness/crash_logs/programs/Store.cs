// Crashes in the way of its first argument, in the function of its second.
using System;
using System.Linq;
using System.Threading.Tasks;

namespace Example;

class Store {
    // FUNCTION
    static async Task NAME(string way) {
        await Task.Yield();
        if (way == "library") Array.Empty<int>().First();
        if (way == "fail-fast") Environment.FailFast("no entry");
        throw new InvalidOperationException("no entry");
    }
    // END

    static async Task Main(string[] arguments) {
        var task = arguments[1] == "load" ? load(arguments[0]) : apply(arguments[0]);
        if (arguments[0] == "wrapped") task.Wait();
        await task;
    }
}
